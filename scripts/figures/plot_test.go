package main

import "testing"

func TestThePlotDividesByEachPeer(t *testing.T) {
	const page = "Measured by `a`.\n\n| job | rfs 4+2 | GlusterFS 4+2 | MooseFS x3 |\n| --- | --- | --- | --- |\n" +
		"| write x1 | 0.6 GB/s 3 s/GiB | 0.1 GB/s 9 s/GiB | 0.8 GB/s 2 s/GiB |\n| locks | 50 /s 1 us | 20 /s 4 us | |\n\n" +
		"Measured by `b`.\n\n| job | rfs 4+2 | GlusterFS 4+2 |\n| --- | --- | --- |\n| shared | 9 /s | 3 /s |\n\n" +
		"Measured by `c`.\n\n| file system | MB/s |\n| --- | --- |\n| rfs 4+2 | 53 |\n"
	if got, want := ratios(page), "\"write x1\" 0.75 6.00\n\"locks\" NaN 2.50\n\"shared\" NaN 3.00\n"; got != want {
		t.Errorf("the plot's data are\n%swant\n%s", got, want)
	}
}
