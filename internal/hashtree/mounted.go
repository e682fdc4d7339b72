package hashtree

import (
	"context"
	"errors"

	"rfs/internal/door"
	"rfs/internal/recorder"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// mounted is a tree on a mount of rfs. It is the tree that rfs has: file systems that are mounted within it do not count.
type mounted struct{ top *door.Place }

// errNotRecorded says that a tree must be read through the kernel: it is on another file system or in a snapshot, the mount or the cluster is older,
// or the mount cannot tell who asks.
var errNotRecorded = errors.New("no hashes are recorded there")

func openMounted(name string) (source, entry, error) {
	p, err := (&door.Client{Answered: func() {}}).Open(name, true)
	if err != nil {
		return nil, entry{}, errNotRecorded // if the path is at fault, the kernel says so again
	}
	m := mounted{p}
	page, err := m.ask(nil, &metapb.ListHashes{Itself: true})
	if err != nil || len(page.GetHashed()) != 1 {
		p.Close()
		return nil, entry{}, errNotRecorded
	}
	top := mountedEntry(page.GetHashed()[0])
	if top.kind() != attr.TypeFile && top.kind() != attr.TypeDir {
		p.Close()
		return nil, top, errNoFile
	}
	return m, top, nil
}

func mountedEntry(x *metapb.Hashed) entry {
	return entry{Entry: recorder.EntryOf(x), inode: x.GetInode(), size: x.GetSize(), writers: x.GetWriters()}
}

func (m mounted) ask(at path, op *metapb.ListHashes) (*metapb.SubtreeReply, error) {
	op.Below = m.top.Within(at).Below()
	return m.top.AskSubtree(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_ListHashes{ListHashes: op}})
}

func (m mounted) list(dir path) (all []entry, _ error) {
	for op := new(metapb.ListHashes); ; {
		page, err := m.ask(dir, op)
		for _, x := range page.GetHashed() {
			all, op.Cookie = append(all, mountedEntry(x)), x.GetCookie()
		}
		if err != nil || !page.GetMore() {
			return all, err
		}
	}
}

func (m mounted) leaves(_ context.Context, dir path, names []string, span int) ([]door.Leaves, int64, error) {
	return m.top.Within(dir).HashLeaves(names, span)
}

func (m mounted) seal(at path) error { return m.top.Within(at).SealHash() }
func (m mounted) close()             { m.top.Close() }
