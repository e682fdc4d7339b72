package objects

import (
	"context"
	"fmt"
	"log/slog"
	"testing"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/base/random"
	"rfs/internal/host"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// BenchmarkPages lists pages of 1 000 keys in a directory that another client has made. The CPU time is that of the
// gateway's client and the replica.
func BenchmarkPages(b *testing.B) {
	const most, pages = 1000, 100
	for _, names := range []int{1000, 1_000_000} {
		b.Run(fmt.Sprint("names=", names), func(b *testing.B) {
			dev, err := node.Dev(b.Context(), node.DevOptions{Dir: b.TempDir(), Replicas: 1, Targets: 6, Capacity: 1 << 30})
			must(b, err)
			b.Cleanup(func() { must(b, dev.Close()) })
			fill(b, dev, "bucket", names)
			bucket, err := connect(b, dev).Bucket(b.Context(), superuser, "bucket")
			must(b, err)
			for b.Loop() {
				q := Query{Most: most, Listing: random.Uint64()}
				next := func() { // a listing that has ended begins again
					page, err := bucket.List(b.Context(), q)
					if q.After = page.Next; err != nil || len(page.Objects) != most {
						b.Fatalf("a page has %d keys: %v", len(page.Objects), err)
					}
				}
				b.ReportMetric(cpuTime(b, 1, next), "cpu-ms/first-page")
				b.ReportMetric(cpuTime(b, pages, next), "cpu-ms/later-page")
			}
		})
	}
}

func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// fill makes a directory with empty files, by a client that then ends.
func fill(b *testing.B, dev *node.DevCluster, name string, files int) {
	const workers = 32
	c, err := dev.Connect()
	must(b, err)
	fs, err := c.Files(b.Context())
	must(b, err)
	dir, err := fs.Mknod(b.Context(), rfs.RootInode, name, attr.MknodSpec{Mode: attr.TypeDir | 0o755})
	must(b, err)
	var g errgroup.Group
	for first := range workers {
		g.Go(func() (err error) {
			for i := first; i < files && err == nil; i += workers {
				_, err = fs.Mknod(b.Context(), dir.Inode, fmt.Sprint("key", i), attr.MknodSpec{Mode: attr.TypeFile | 0o644})
			}
			return err
		})
	}
	must(b, g.Wait())
	must(b, fs.Close(b.Context()))
	must(b, c.Close())
}

// connect returns the store of a new gateway.
func connect(b *testing.B, dev *node.DevCluster) *Store {
	c, err := dev.Connect()
	must(b, err)
	fs, err := c.Files(b.Context())
	must(b, err)
	s := &Store{FS: resume.New(fs, true, func(rfs.InodeID) {}, slog.New(slog.DiscardHandler)), Meta: c.Meta, Root: "/"}
	b.Cleanup(func() {
		s.FS.Stop()
		must(b, fs.Close(context.Background()))
		must(b, c.Close())
	})
	return s
}

// cpuTime calls do n times, and returns the milliseconds of CPU time that the process takes for a call.
func cpuTime(b *testing.B, n int, do func()) float64 {
	before, err := host.ProcessCPU()
	must(b, err)
	for range n {
		do()
	}
	after, err := host.ProcessCPU()
	must(b, err)
	return (after - before).Seconds() * 1000 / float64(n)
}
