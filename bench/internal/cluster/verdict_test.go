package cluster

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"rfs/bench/internal/cluster/crew"
	"rfs/bench/internal/cluster/load"
	"rfs/bench/internal/cluster/report"
	"rfs/internal/agent"
	"rfs/internal/base/pause"
	"rfs/internal/mountapi/control"
)

// A site models 8 nodes and 8 servers with 3 disks each. Its measurements scatter by 30%, and one in 50 meets a
// disturbance. scripts/site/test.sh has the same faults on a real one.
type site struct {
	slow    map[string]float64 // by which factor a node's link, a server's link or a disk is slower
	tcp     string             // the node or server without RDMA
	outages bool               // s9 is down, and a disk of s2 goes down
}

const (
	siteNodes, siteServers, siteDisks = 8, 8, 24
	linkRate, diskRate                = 12e9, 5e9
)

type siteWorker struct {
	site
	index     int
	rand      *rand.Rand
	phase     load.Phase
	described int
}

func nodeName(i int) string   { return fmt.Sprint("c", i+1) }
func serverName(i int) string { return fmt.Sprint("s", i+1) }
func diskName(i int) string   { return fmt.Sprintf("%s/nvme%d", serverName(i/3), i%3) }

func (w *siteWorker) rate(healthy float64, parts ...string) float64 {
	rate := healthy
	for _, part := range parts {
		rate = min(rate, healthy/max(w.slow[part], 1))
	}
	if w.rand.IntN(50) == 0 {
		rate /= 4
	}
	return rate * (0.7 + 0.3*w.rand.Float64())
}

func (w *siteWorker) Do(ctx context.Context, o load.Order) (any, error) {
	switch {
	case o.Join != nil:
		return load.Host{CPUs: 4, Boot: nodeName(w.index), FileSystems: []load.FileSystem{{Type: report.RFS, Bytes: 1 << 50, Files: -1}}}, nil
	case o.Space:
		return []load.FileSystem{{Bytes: 1 << 50, Files: -1}}, nil
	case o.Describe:
		c := load.Cluster{K: 4, M: 2}
		if w.described++; w.outages {
			c.Down = []string{"s9/nvme0", "s9/nvme1", "s2/nvme1"}[:1+w.described]
		}
		for i := range siteDisks {
			if c.Targets = append(c.Targets, load.Target{Name: diskName(i), Server: i / 3}); i%3 == 0 {
				c.Servers = append(c.Servers, serverName(i/3))
			}
		}
		return c, nil
	case o.Connect != nil:
		l := load.Links{Carriers: slices.Repeat([]string{"rdma"}, siteServers), WhyTCP: make([]string, siteServers), Speed: linkRate}
		for s := range siteServers {
			if w.tcp == nodeName(w.index) || w.tcp == serverName(s) {
				l.Carriers[s], l.WhyTCP[s] = "tcp", "memlock is 64 KiB"
			}
		}
		return l, nil
	case o.Mount && w.tcp == nodeName(w.index):
		return control.Links{TCP: 32, WhyTCP: "memlock is 64 KiB"}, nil
	case o.Mount:
		return control.Links{RDMA: 32}, nil
	case o.Prepare != nil:
		w.phase = *o.Prepare
	case o.Go != nil:
		pause.For(ctx, time.Second)
		return load.Done{Steps: 1, Ops: 1, Bytes: int64(w.bytes()), Time: time.Second}, nil
	case o.Collect:
		s := load.Sample{Latencies: noLatencies}
		for n := w.index; n < len(w.phase.Targets); n += siteNodes {
			i := w.phase.Targets[n]
			s.Disks = append(s.Disks, load.DiskSample{Target: i, Bytes: int64(w.rate(diskRate, diskName(i))), Write: time.Second, Read: time.Second})
		}
		return s, nil
	}
	return nil, nil
}

var noLatencies, _ = load.NewHistogram().Encode(hdrhistogram.V2CompressedEncodingCookieBase)

// bytes returns what the node moves in a second.
func (w *siteWorker) bytes() float64 {
	me := nodeName(w.index)
	switch {
	case w.phase.Partners != nil:
		return w.rate(linkRate, me, serverName(w.phase.Partners[w.index]))
	case w.phase.Kind == load.Write || w.phase.Kind == load.Read: // as fast as the slowest disk allows
		return w.rate(linkRate/2, diskName(19))
	}
	return w.rate(linkRate, me)
}

func (w *siteWorker) Progress() crew.Progress { return crew.Progress{} }
func (w *siteWorker) Close() error            { return nil }

func (s site) measure(t *testing.T, seed uint64) (r *report.Report) {
	synctest.Test(t, func(t *testing.T) {
		o := Options{Dir: "/scratch", Only: []string{networkLayer, diskLayer, report.EasyWrite}, Progress: io.Discard,
			Settings: report.Settings{Transfer: 1 << 20, Block: 1 << 30, Repetitions: 3}}
		var launchers []agent.Launcher
		for i := range siteNodes {
			o.Nodes = append(o.Nodes, nodeName(i))
			launchers = append(launchers, agent.Simulated([]string{nodeName(i)}, func(in io.Reader, out, _ io.Writer, _ <-chan struct{}) error {
				crew.Serve(context.Background(), nodeName(i), in, out, &siteWorker{site: s, index: i, rand: rand.New(rand.NewPCG(seed, uint64(i)))})
				return nil
			}))
		}
		var err error
		if r, err = runOn(t.Context(), o, launchers); err != nil {
			t.Fatal(err)
		}
	})
	return r
}

func named(r *report.Report) (parts []string) {
	for _, f := range r.Verdict {
		if f.Part != "" {
			parts = append(parts, f.Kind+" "+f.Part)
		}
	}
	return slices.Sorted(slices.Values(parts))
}

func TestVerdictNamesEachFault(t *testing.T) {
	r := site{slow: map[string]float64{"s7/nvme1": 3.2, "c3": 4, "s2": 4}, tcp: "c5"}.measure(t, 1)
	if got := named(r); !slices.Equal(got, []string{"disk s7/nvme1", "link of node c3", "link of server s2", "node c5"}) {
		t.Errorf("named %q", got)
	}
	var text strings.Builder
	r.Table(&text)
	for _, want := range []string{"of what the network can give", "and limits them. It is also slow in reads.", "c5 falls back to TCP while others use RDMA: memlock is 64 KiB", "% of the links", "all to all, tcp"} {
		if !strings.Contains(text.String(), want) {
			t.Errorf("no %q in\n%s", want, &text)
		}
	}
	if got := named(site{tcp: "s4"}.measure(t, 1)); !slices.Equal(got, []string{"server s4"}) {
		t.Errorf("a server without RDMA: named %q", got)
	}
	if r := (site{outages: true}).measure(t, 1); !slices.Equal(named(r), []string{"server s2", "server s9"}) || !slices.Equal(r.WentDown, []string{"s2/nvme1"}) {
		t.Errorf("outages: %+v", r.Verdict)
	}
}

func TestVerdictNamesNothingOnAHealthySite(t *testing.T) {
	for run := range uint64(10) {
		if got := named(site{}.measure(t, run)); got != nil {
			t.Errorf("run %d names %q", run, got)
		}
	}
}

func TestPairings(t *testing.T) {
	for _, n := range [][2]int{{1, 1}, {1, 7}, {7, 1}, {2, 5}, {8, 7}, {3, 3}, {1000, 24}} {
		nodes, servers := make([]map[int]bool, n[0]), make([]map[int]bool, n[1])
		meet := func(ends []map[int]bool, a, b int) {
			if ends[a] == nil {
				ends[a] = map[int]bool{}
			}
			ends[a][b] = true
		}
		for _, partners := range pairings(n[0], n[1]) {
			busy := map[int]bool{}
			for node, s := range partners {
				if s >= 0 {
					busy[s] = true
					meet(nodes, node, s)
					meet(servers, s, node)
				}
			}
			if len(busy) != min(n[0], n[1]) {
				t.Errorf("%v: a round has the partners %v", n, partners)
			}
		}
		for _, met := range slices.Concat(nodes, servers) {
			if len(met) < min(n[0], n[1], rounds) {
				t.Errorf("%v: one end meets only %v", n, met)
			}
		}
	}
}
