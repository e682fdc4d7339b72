package hashtree

import (
	"context"

	"rfs"
	"rfs/internal/door"
	"rfs/internal/recorder"
	"rfs/raftmeta/metapb"
)

// mounted is a tree on a mount of rfs. It is the tree that rfs has: file systems that are mounted within it do not count.
type mounted struct {
	recorded
	top *door.Place
}

// openMounted fails if the tree must be read through the kernel. If the path is at fault, the kernel says so again.
func openMounted(name string) (source, error) {
	p, err := (&door.Client{Answered: func() {}}).Open(name, true)
	if err != nil {
		return nil, err
	}
	m := mounted{top: p, recorded: func(_ context.Context, at Path, op *metapb.ListHashes) (*metapb.SubtreeReply, error) {
		op.Below = p.Within(at).Below()
		return p.AskSubtree(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_ListHashes{ListHashes: op}})
	}}
	if _, err := m.stat(context.Background(), nil); err != nil {
		p.Close()
		return nil, err
	}
	return m, nil
}

func (m mounted) leaves(_ context.Context, dir Path, files []*Entry, span int) ([]door.Leaves, int64, error) {
	names := make([]string, len(files))
	for i, e := range files {
		names[i] = e.Name
	}
	return m.top.Within(dir).HashLeaves(names, span, rfs.InodeID(files[0].hints().Like))
}

func (m mounted) seal(_ context.Context, at Path) error { return m.top.Within(at).SealHash() }
func (m mounted) close()                                { m.top.Close() }

// recorded asks the metadata service for entries with their hashes.
type recorded func(ctx context.Context, at Path, op *metapb.ListHashes) (*metapb.SubtreeReply, error)

func (ask recorded) stat(ctx context.Context, at Path) (Entry, error) {
	page, err := ask(ctx, at, &metapb.ListHashes{Itself: true})
	if err != nil {
		return Entry{}, err
	} else if len(page.GetHashed()) != 1 { // an older service ignores the question
		return Entry{}, rfs.ErrUnsupported
	}
	return recordedEntry(page.GetHashed()[0]), nil
}

func (ask recorded) list(ctx context.Context, dir Path) (all []Entry, _ error) {
	for op := new(metapb.ListHashes); ; {
		page, err := ask(ctx, dir, op)
		for _, x := range page.GetHashed() {
			all, op.Cookie = append(all, recordedEntry(x)), x.GetCookie()
		}
		if err != nil || !page.GetMore() {
			return all, err
		}
	}
}

func recordedEntry(x *metapb.Hashed) Entry {
	return Entry{Entry: recorder.EntryOf(x), Inode: x.GetInode(), Size: x.GetSize(), Ctime: x.GetCtime(), Writers: x.GetWriters()}
}
