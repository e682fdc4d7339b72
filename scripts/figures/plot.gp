# Draws the data block $ratios of plot.go: a row for each job, a dot for each peer.
jobs = |$ratios|
stats $ratios using 2 name "moose" nooutput
stats $ratios using 3 name "gluster" nooutput
set terminal pngcairo noenhanced size 880, 110 + 17 * jobs font "sans,10"
set key above left Left reverse
set xlabel "rate of rfs as a multiple of the peer's: left of 1 the peer is faster"
set logscale x
set xrange [(moose_min < gluster_min ? moose_min : gluster_min) / 2 : (moose_max > gluster_max ? moose_max : gluster_max) * 1.3]
set xtics (0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 50, 100, 200) scale 0
set yrange [jobs : -1]
set ytics scale 0
unset border
set lmargin 34
set grid linetype 1 linecolor "#e4e4e4"
set arrow from 1, graph 0 to 1, graph 1 nohead linewidth 1.5
plot $ratios using 2:0:ytic(1) title "MooseFS, 3 copies" pointtype 7 pointsize 1.3 linecolor "#0072b2", \
     $ratios using 3:0:ytic(1) title "GlusterFS 4+2" pointtype 5 pointsize 1.1 linecolor "#e69f00"
