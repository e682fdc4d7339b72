package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"path"
	"slices"
	"time"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/host"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
	"rfs/transfer"
)

// FileStatus is what `rfs stat` shows.
type FileStatus struct {
	Entry
	Path string `json:"path"`
	control.Layout
}

// StatFile describes a file, and where its first stripes are stored. If stripes is negative, it describes all
// stripes.
func StatFile(ctx context.Context, fs *Files, p string, stripes int) (s FileStatus, err error) {
	a, err := fs.WalkNoFollow(ctx, p)
	if err != nil {
		return s, err
	}
	s.Path = path.Clean("/" + p)
	s.Entry, err = newEntry(ctx, fs, path.Base(s.Path), a)
	if err == nil {
		s.Layout, err = control.LayoutOf(fs.Map(), &a, stripes)
	}
	if err == nil {
		s.Group, err = fs.Cluster.Meta.GroupOf(ctx, a.Inode)
	}
	return s, err
}

// ShowFiles prints the descriptions of files.
func ShowFiles(w io.Writer, all []FileStatus) {
	for _, s := range all {
		s.show(w)
	}
}

func (s FileStatus) show(w io.Writer) {
	fmt.Fprintf(w, "%s: %s, %s, inode %v, %d links, %s:%s\n", cli.Name(s.Path), s.Type, s.Mode, s.Inode, s.Links, host.UserName(s.UID), host.GroupName(s.GID))
	if s.Link != "" {
		fmt.Fprintf(w, "  points to %s\n", cli.Name(s.Link))
	}
	fmt.Fprintf(w, "  %d bytes (%s), changed %s\n", s.Size, cli.Bytes(s.Size), s.Mtime.Format("2006-01-02 15:04:05.000000000 -0700"))
	if s.Group != 0 {
		fmt.Fprintf(w, "  in metadata group %d\n", s.Group)
	}
	if s.Scheme == "" {
		return
	}
	fmt.Fprintf(w, "  pool %s, %s, shards of %s in rows of %s, %d stripes from slot %d\n",
		s.Pool, s.Scheme, cli.Bytes(int64(s.Unit)), cli.Bytes(int64(s.Cell)), s.Count, s.Start)
	if s.Pack != "" {
		fmt.Fprintf(w, "  shares a stripe with other small files: pack %s, offset %d\n", s.Pack, s.Offset)
	}
	if s.Object != "" {
		fmt.Fprintf(w, "  its own stripes are object %s\n", s.Object)
	}
	if s.Shared > 0 {
		fmt.Fprintf(w, "  %s lie in objects of clones or snapshots, and may be in other slots than these\n", cli.Bytes(s.Shared))
	}
	if len(s.Stripes) == 0 {
		return
	}
	t := cli.Table(w, "stripe", "slot", "shard", "target", "state")
	for _, st := range s.Stripes {
		for i, sh := range st.Shards {
			kind := "data"
			if sh.Parity {
				kind = "parity"
			}
			row := []any{"", "", fmt.Sprintf("%d %s", sh.Shard, kind), sh.Target, sh.State}
			if i == 0 {
				row[0], row[1] = st.Stripe, st.Slot
			}
			t.AppendRow(row)
		}
	}
	t.Render()
	if left := s.Count - int64(len(s.Stripes)); left > 0 {
		fmt.Fprintf(w, "%d more stripes: show them with --stripes -1\n", left)
	}
}

// Entry is a file or directory in a listing.
type Entry struct {
	Name  string      `json:"name"`
	Inode rfs.InodeID `json:"inode"`
	Type  string      `json:"type"`
	Mode  string      `json:"mode"`
	Links uint32      `json:"links"`
	UID   uint32      `json:"uid"`
	GID   uint32      `json:"gid"`
	Size  int64       `json:"size"`
	Mtime time.Time   `json:"mtime"`
	Link  string      `json:"link,omitempty"` // target of a symbolic link
}

func newEntry(ctx context.Context, fs *Files, name string, a attr.Attr) (e Entry, err error) {
	e = entryOf(name, &a)
	if a.Type() == attr.TypeLink {
		e.Link, err = fs.Readlink(ctx, a.Inode)
	}
	return e, err
}

// entryOf describes a file, without the target of a symbolic link.
func entryOf(name string, a *attr.Attr) Entry {
	return Entry{Name: name, Inode: a.Inode, Type: typeName(a.Type()), Mode: transfer.FileMode(a.Mode).String(), Links: a.Nlink, UID: a.UID, GID: a.GID,
		Size: a.Size, Mtime: time.Unix(0, a.Mtime)}
}

func typeName(t uint32) string {
	return map[uint32]string{attr.TypeDir: "directory", attr.TypeLink: "link", attr.TypeFile: "file", attr.TypeFIFO: "fifo",
		attr.TypeSocket: "socket", attr.TypeBlock: "block device", attr.TypeChar: "character device"}[t]
}

// List returns the entries of a directory, or one entry for any other file.
func List(ctx context.Context, at access.Location) (out []Entry, _ error) {
	add := func(name string, f *access.Facts, target string) {
		e := entryOf(name, &attr.Attr{Inode: rfs.InodeID(f.ID.Ino), Mode: f.Mode, Nlink: f.Nlink, UID: f.UID, GID: f.GID, Size: f.Size, Mtime: f.Mtime})
		e.Link = target
		out = append(out, e)
	}
	f, target, err := access.Stat(ctx, at, false)
	if err != nil {
		return nil, err
	} else if !f.IsDir() {
		add(at.Path, &f, target)
		return out, nil
	}
	err = access.List(ctx, at, add)
	slices.SortFunc(out, func(a, b Entry) int { return cmp.Compare(a.Name, b.Name) })
	return out, err
}

// ShowEntries prints the names, or with long a line of attributes for each.
func ShowEntries(w io.Writer, es []Entry, long bool) {
	if !long {
		to, raw := cli.Raw(w)
		for _, e := range es {
			if !raw {
				e.Name = cli.Name(e.Name)
			}
			fmt.Fprintln(to, e.Name)
		}
		return
	}
	t := cli.Table(w)
	t.ResetHeaders()
	for _, e := range es {
		name := cli.Name(e.Name)
		if e.Link != "" {
			name += " -> " + cli.Name(e.Link)
		}
		t.AppendRow([]any{e.Mode, e.Links, host.UserName(e.UID), host.GroupName(e.GID), e.Size, e.Mtime.Format(time.DateTime), name})
	}
	if len(es) > 0 {
		t.Render()
	}
}
