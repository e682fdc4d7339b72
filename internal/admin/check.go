package admin

import (
	"context"
	"fmt"
	"io"
	"log/slog"

	"rfs/chunkstore"
	"rfs/internal/cli"
)

// CheckTarget checks the store of a stopped target, or makes a new index for it.
func CheckTarget(ctx context.Context, dir string, opts chunkstore.CheckOptions, rebuild bool, p *Progress) (*chunkstore.Report, error) {
	o := chunkstore.Options{Dir: dir, Log: slog.New(slog.DiscardHandler)}
	opts.Progress = p.setDone
	if rebuild {
		return chunkstore.Rebuild(ctx, o, opts.Progress)
	}
	return chunkstore.Check(ctx, o, opts)
}

// ShowCheck prints the result of CheckTarget.
func ShowCheck(w io.Writer, r *chunkstore.Report) {
	fmt.Fprintf(w, "target %v of cluster %v in %s\n", r.Target, r.Cluster, r.Dir)
	fmt.Fprintf(w, "  %d shards, %d versions (%d not known complete), %s of data in %s, %d segments\n",
		r.Shards, r.Versions, r.Prepared, cli.Bytes(r.Bytes), cli.Bytes(r.Extents), r.Segments)
	if r.Unsynced+r.Stale+r.Superseded > 0 {
		fmt.Fprintf(w, "  harmless leftovers of a crash: %d unsynced versions, %d stale headers, %d superseded versions\n", r.Unsynced, r.Stale, r.Superseded)
	}
	if r.Repaired+r.Dropped > 0 {
		fmt.Fprintf(w, "  repaired %d headers, dropped %d versions\n", r.Repaired, r.Dropped)
	}
	for _, p := range r.Problems {
		fmt.Fprintln(w, "  "+p)
	}
	if r.OK() {
		fmt.Fprintln(w, "ok")
	}
}
