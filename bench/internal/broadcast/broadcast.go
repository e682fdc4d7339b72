// Package broadcast is `rfs-bench broadcast`. It runs servers and nodes in network namespaces with links of equal
// speed, and compares a broadcast with plain reads. It counts the bytes that the servers send on their link.
package broadcast

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/base/parallel"
	"rfs/internal/cli"
)

// Options say what Measure measures.
type Options struct {
	Nodes    int
	MiB      int    // size of the large file
	Files    int    // number of small files
	Mbit     int    // the speed of each link
	Programs string // the directory of rfs and rfsd
	Dir      string // for the targets, the caches and the mounts
	Progress io.Writer
}

// smallSize is the size of each small file in bytes.
const smallSize = 16 << 10

// A Row is the result for one method of filling the caches.
type Row struct {
	Data     string        `json:"data"`
	Way      string        `json:"way"`
	Time     time.Duration `json:"ns"`
	Alone    time.Duration `json:"one_node_ns"`
	Size     int64         `json:"bytes"`
	Sent     int64         `json:"sent_bytes"` // by the servers
	Complete int           `json:"complete_nodes"`
	Named    []string      `json:"named,omitempty"`
}

// Table prints the rows.
func Table(w io.Writer, rows []Row) {
	t := harness.NewTable(w, "data", "method", "time", "time / that of one node", "sent by the servers / size",
		"nodes with all data", "nodes reported as slow or lost")
	for _, r := range rows {
		t.Add(r.Data, r.Way, r.Time.Round(10*time.Millisecond), fmt.Sprintf("%.2f", r.Time.Seconds()/r.Alone.Seconds()),
			fmt.Sprintf("%.2f", float64(r.Sent)/float64(r.Size)), r.Complete, strings.Join(r.Named, ", "))
	}
	t.Print()
}

// A way is a method to fill the caches with a path of the cluster. It sets Complete and Named in the row.
type way struct {
	name string
	do   func(path string, r *Row) error
}

// Measure runs all measurements. It needs root.
func (o Options) Measure(ctx context.Context) (rows []Row, err error) {
	s := &site{Options: o, ctx: ctx, mounts: map[string]*harness.Server{}, machines: map[string]harness.Netns{}}
	for i := range o.Nodes {
		s.nodes = append(s.nodes, fmt.Sprint("n", i+1))
	}
	if s.work, err = harness.NewWorkdir(o.Dir, o.Programs); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.work.Close()) }()
	if err := s.build(); err != nil {
		return nil, err
	}
	ways := []way{
		{"one node reads", func(path string, r *Row) error { return s.read(s.nodes[:1], path, r) }},
		{fmt.Sprint(o.Nodes, " plain reads"), func(path string, r *Row) error { return s.read(s.nodes, path, r) }},
		{"broadcast", s.broadcast},
	}
	small, err := s.compare("small", Row{Data: fmt.Sprintf("%d files of 16 KiB", o.Files), Size: int64(o.Files) * smallSize}, ways)
	if err != nil {
		return nil, err
	}
	ways = append(ways, way{"broadcast, n2 at 1/20 of the speed", s.withSlowNode}, way{"broadcast, n2 killed", s.withDeath})
	rows, err = s.compare("large", Row{Data: fmt.Sprintf("%d MiB", o.MiB), Size: int64(o.MiB) << 20}, ways)
	return append(rows, small...), err
}

// compare measures each way on new mounts. The first way, in which one node reads, is the baseline.
func (s *site) compare(path string, r Row, ways []way) (rows []Row, err error) {
	for _, w := range ways {
		if err := s.remount(); err != nil {
			return nil, err
		}
		r.Way, r.Named = w.name, nil
		before, err1 := s.sent()
		began := time.Now()
		err := w.do(path, &r)
		r.Time = time.Since(began)
		after, err2 := s.sent()
		if r.Sent = after - before; len(rows) == 0 {
			r.Alone = r.Time
		}
		if err = errors.Join(err, err1, err2); err == nil && w.name == "broadcast" {
			err = s.check(path)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", w.name, err)
		}
		fmt.Fprintf(s.Progress, "%s, %s: %v\n", r.Data, r.Way, r.Time.Round(time.Millisecond))
		rows = append(rows, r)
	}
	return rows, nil
}

// check compares what each node reads with the source, and fails if a cache lacks a byte of it.
func (s *site) check(path string) error {
	return parallel.Each(s.nodes, 2, func(name string) error {
		return s.run(name, `missed() { rfs cache status --json %s | grep missed; }; before=$(missed); diff -r %s %[1]s/%[2]s; [ "$(missed)" = "$before" ]`, name, path)
	})
}

func (s *site) read(nodes []string, path string, r *Row) error {
	r.Complete = len(nodes)
	return parallel.Each(nodes, len(nodes), func(name string) error { return s.run(name, "rfs cache warm %s/%s", name, path) })
}

func (s *site) broadcast(path string, r *Row) error {
	c := s.work.Command(s.ctx, s.machines["switch"], fmt.Sprintf(`exec rfs job broadcast --json --nodes %s --launch "nsenter --net={node}.net" bench "$PWD/{node}/%s"`, strings.Join(s.nodes, ","), path))
	var said strings.Builder
	c.Stderr = &said
	out, failed := c.Output()
	var report struct {
		Complete int `json:"complete_nodes"`
		Named    []struct{ Node string }
	}
	if err := json.Unmarshal(out, &report); err != nil { // a failure with a report is expected if a node is lost
		return fmt.Errorf("%w: %s", errors.Join(failed, err), &said)
	}
	r.Complete = report.Complete
	for _, n := range report.Named {
		r.Named = append(r.Named, n.Node)
	}
	return nil
}

func (s *site) withSlowNode(path string, r *Row) error {
	return errors.Join(s.limit("n2", s.Mbit*1000/20), s.broadcast(path, r), s.limit("n2", s.Mbit*1000))
}

// withDeath runs a broadcast, and kills the mount of node n2 after a third of the single-node read time.
func (s *site) withDeath(path string, r *Row) error {
	defer time.AfterFunc(r.Alone/3, s.mounts["n2"].Kill).Stop()
	return s.broadcast(path, r)
}

// Check verifies the options and the prerequisites of a measurement.
func (o Options) Check() error {
	if o.Nodes < 3 || o.Nodes > 200 || o.MiB < 1 || o.Files < 1 || o.Mbit < 1 {
		return cli.Usage("broadcast: want 3 to 200 nodes, and at least 1 for --mib, --files and --mbit")
	}
	if os.Geteuid() != 0 {
		return errors.New("broadcast: network namespaces need root")
	}
	for _, name := range []string{"rfs", "rfsd"} {
		if _, err := os.Stat(filepath.Join(o.Programs, name)); err != nil {
			return fmt.Errorf("broadcast: %w: --programs names the directory of rfs and rfsd", err)
		}
	}
	return nil
}
