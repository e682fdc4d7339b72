package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"rfs"
	"rfs/internal/cli"
	"rfs/raftmeta/attr"
	"rfs/transfer"
)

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

func newEntry(name string, a attr.Attr) Entry {
	m := transfer.FileMode(a.Mode)
	return Entry{Name: name, Inode: a.Inode, Type: typeName(a.Type()), Mode: m.String(), Links: a.Nlink, UID: a.UID, GID: a.GID,
		Size: a.Size, Mtime: time.Unix(0, a.Mtime)}
}

func typeName(t uint32) string {
	return map[uint32]string{attr.TypeDir: "directory", attr.TypeLink: "link", attr.TypeFile: "file", attr.TypeFIFO: "fifo",
		attr.TypeSocket: "socket", attr.TypeBlock: "block device", attr.TypeChar: "character device"}[t]
}

// List returns the entries of a directory, or one entry for any other file.
func List(ctx context.Context, fs *Files, p string) ([]Entry, error) {
	a, err := fs.WalkNoFollow(ctx, p)
	if err != nil {
		return nil, err
	}
	if !a.IsDir() {
		e := newEntry(p, a)
		if a.Type() == attr.TypeLink {
			e.Link, err = fs.Readlink(ctx, a.Inode)
		}
		return []Entry{e}, err
	}
	var out []Entry
	err = transfer.ForEachEntry(ctx, fs.FS, a.Inode, func(d attr.DirEntry) error {
		a := *d.Attr
		if a.Writers { // Getattr asks the clients that write the file for its size
			if fresh, err := fs.Getattr(ctx, a.Inode); err == nil {
				a = fresh
			}
		}
		e := newEntry(d.Name, a)
		if a.Type() == attr.TypeLink {
			if e.Link, err = fs.Readlink(ctx, a.Inode); err != nil {
				return err
			}
		}
		out = append(out, e)
		return nil
	})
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
		t.AppendRow([]any{e.Mode, e.Links, UserName(e.UID), groupName(e.GID), e.Size, e.Mtime.Format(time.DateTime), name})
	}
	if len(es) > 0 {
		t.Render()
	}
}
