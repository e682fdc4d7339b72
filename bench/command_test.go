package bench

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/mount/mounttest"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// BenchmarkOneChange makes names that no delegation covers, one after the other, on three replicas in this process. A
// query follows each.
func BenchmarkOneChange(b *testing.B) {
	dir := metatest.Must[string](b)(os.MkdirTemp(mounttest.FastDir(), "rfs-change"))
	b.Cleanup(func() { os.RemoveAll(dir) })
	d := metatest.Must[*node.DevCluster](b)(node.Dev(b.Context(), node.DevOptions{Dir: dir}))
	b.Cleanup(func() { metatest.OK(b, d.Close()) })
	cfg := d.ClientConfig()
	cfg.DirSync = true
	conn := metatest.Must[*node.Cluster](b)(node.Connect(cfg, slog.New(slog.DiscardHandler)))
	fs := metatest.Must[*client.FS](b)(conn.Files(b.Context()))
	b.Cleanup(func() { metatest.OK(b, errors.Join(fs.Close(context.Background()), conn.Close())) })
	var changes, queries []time.Duration
	for i := 0; b.Loop(); i++ {
		began := time.Now()
		a := metatest.Must[attr.Attr](b)(fs.Symlink(b.Context(), rfs.RootInode, fmt.Sprint(i), "x", 0, 0))
		changed := time.Now()
		metatest.Must[attr.Attr](b)(fs.Getattr(b.Context(), a.Inode))
		changes, queries = append(changes, changed.Sub(began)), append(queries, time.Since(changed))
	}
	for unit, all := range map[string][]time.Duration{"us/change": changes, "us/query": queries} {
		slices.Sort(all)
		b.ReportMetric(all[len(all)/2].Seconds()*1e6, unit)
	}
}
