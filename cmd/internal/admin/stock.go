package admin

import (
	"context"
	"fmt"
	"io"
	"time"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/tree/hashtree"
	"rfs/internal/tree/stock"
	"rfs/raftmeta/metapb"
)

// Stock is the result of `rfs stock show`.
type Stock struct {
	Keep   float64    `json:"keep_seconds"`
	Files  int64      `json:"kept_files"`
	Bytes  int64      `json:"kept_bytes"`
	Public []PathText `json:"public"`
}

// StockOf converts the answer of the metadata service.
func StockOf(x *metapb.Stock) Stock {
	s := Stock{time.Duration(x.GetKeep()).Seconds(), x.GetFiles(), x.GetBytes(), []PathText{}}
	for _, path := range x.GetPublic() {
		s.Public = append(s.Public, pathText(string(path)))
	}
	return s
}

// ShowStock prints a Stock.
func ShowStock(w io.Writer, s Stock) {
	if s.Keep > 0 {
		fmt.Fprintf(w, "Staged files are kept for %s after their last stage-in, unless space is short.\n", Days(int64(s.Keep*float64(time.Second))))
	} else {
		fmt.Fprintln(w, "Staged files are not kept: `rfs stock set --keep 7d` changes that.")
	}
	if s.Keep > 0 || s.Files > 0 {
		fmt.Fprintf(w, "Kept now: %s, %s.\n", cli.Count(int(s.Files), "file"), cli.Bytes(s.Bytes))
	}
	for _, dir := range s.Public {
		fmt.Fprintf(w, "Public: %s\n", cli.Name(dir.Path))
	}
}

// A PublicDir is the result of `rfs stock public` for a path.
type PublicDir struct {
	PathText
	stock.Announced
}

// MakePublic declares a directory public, and enters its files in the stock. It shows its progress on out.
func MakePublic(ctx context.Context, fs *Files, path string, out io.Writer, quiet bool) (r PublicDir, err error) {
	dir, err := fs.Walk(ctx, path)
	if err != nil {
		return r, err
	}
	if dir.IsDir() && (dir.Mode&0o555 != 0o555 || dir.ACL) {
		return r, fmt.Errorf("its mode or an ACL keeps some users from reading it: open it first (setfacl -b, chmod a+rx): %w", rfs.ErrInvalid)
	}
	if err := fs.Cluster.Meta.SetStock(ctx, &metapb.SetStock{Public: []uint64{uint64(dir.Inode)}}); err != nil {
		return r, Plain(err)
	}
	line := newTally(out, quiet)
	defer line.end()
	r.PathText = pathText(path)
	r.Announced, err = stock.Announce(ctx, fs.At(path).Cluster, dir.Inode, func(now stock.Announced) {
		line.add(hashtree.Counts{Names: now.Files - r.Files, Read: now.Bytes - r.Announced.Bytes})
		r.Announced = now
	})
	return r, err
}

// ShowPublic prints what MakePublic has returned.
func ShowPublic(w io.Writer, all []PublicDir) {
	for _, r := range all {
		fmt.Fprintf(w, "%s is public: %s, %s", cli.Name(r.Path), cli.Count(int(r.Files), "file"), cli.Bytes(r.Announced.Bytes))
		if r.Left > 0 {
			fmt.Fprintf(w, "; left out: %s that not everybody may read, or that are being changed or cannot be read", cli.Count(int(r.Left), "name"))
		}
		if r.Borders > 0 {
			fmt.Fprintf(w, "; not included: %s in other metadata groups (declare each public by itself)", cli.Count(int(r.Borders), "tree"))
		}
		fmt.Fprintln(w)
	}
}
