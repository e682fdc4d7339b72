package admin

import (
	"context"
	"fmt"
	"io"

	"rfs"
	"rfs/internal/cli"
	"rfs/raftmeta/attr"
	"rfs/transfer"
)

// TreeSize is what `rfs du` prints of a directory.
type TreeSize struct {
	Path string `json:"path"`
	attr.Quota
}

// SizeOfTree sums up the files below a path. It takes the counters of quotas where there are some.
func SizeOfTree(ctx context.Context, fs *Files, p string) (TreeSize, error) {
	a, err := fs.WalkNoFollow(ctx, p)
	if err != nil {
		return TreeSize{}, err
	}
	as, err := fs.Cluster.Meta.Accounts(ctx)
	if err != nil {
		return TreeSize{}, err
	}
	s := summer{fs: fs, accounts: map[rfs.InodeID]*attr.Account{}, below: map[rfs.InodeID][]rfs.InodeID{}, linked: map[rfs.InodeID]bool{}}
	for i := range as {
		s.accounts[as[i].Dir] = &as[i]
		s.below[as[i].Around] = append(s.below[as[i].Around], as[i].Dir)
	}
	err = s.add(ctx, a)
	return TreeSize{p, s.sum}, err
}

// ShowTreeSizes prints a table of sums.
func ShowTreeSizes(w io.Writer, sums []TreeSize) {
	t := cli.Table(w, "size", "files", "path")
	for _, s := range sums {
		t.AppendRow([]any{cli.Bytes(s.Bytes), s.Files, cli.Name(s.Path)})
	}
	t.Render()
}

// summer adds up a tree.
type summer struct {
	fs       *Files
	accounts map[rfs.InodeID]*attr.Account
	below    map[rfs.InodeID][]rfs.InodeID // accounts by the one around them
	linked   map[rfs.InodeID]bool          // files with several names that were counted
	sum      attr.Quota
}

func (s *summer) add(ctx context.Context, a attr.Attr) error {
	if q, ok := s.counted(a.Inode); ok {
		s.sum = s.sum.Add(q)
		return nil
	}
	if a.Writers { // Getattr asks the clients that write the file for its size
		if fresh, err := s.fs.Getattr(ctx, a.Inode); err == nil {
			a = fresh
		}
	}
	if a.Nlink > 1 && !a.IsDir() {
		if s.linked[a.Inode] {
			return nil
		}
		s.linked[a.Inode] = true
	}
	s.sum = s.sum.Add(a.Counts())
	if !a.IsDir() {
		return nil
	}
	err := transfer.ForEachEntry(ctx, s.fs.FS, a.Inode, func(e attr.DirEntry) error { return s.add(ctx, *e.Attr) })
	if err != nil {
		return fmt.Errorf("inode %v: %w", a.Inode, err)
	}
	return nil
}

// counted returns what the quota of a directory and those below it count. It reports false if the directory has none, or if
// one of them is not counted yet.
func (s *summer) counted(dir rfs.InodeID) (attr.Quota, bool) {
	a := s.accounts[dir]
	if a == nil || a.Counting {
		return attr.Quota{}, false
	}
	sum := a.Used
	for _, below := range s.below[dir] {
		q, ok := s.counted(below)
		if !ok {
			return q, false
		}
		sum = sum.Add(q)
	}
	return sum, true
}
