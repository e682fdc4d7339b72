package route

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/transport"
	"rfs/transport/wire"
)

func TestNumbersFindTheirGroup(t *testing.T) {
	const lent = FirstLent*BlockSize + 5
	fetches, down := 0, errors.New("down")
	var fail error
	r := New[uint32](0, func(context.Context) (*grouppb.Table, error) {
		fetches++
		return &grouppb.Table{Groups: []*grouppb.Group{{Number: 7, Blocks: []uint32{FirstLent}}}}, fail
	}, func(g *grouppb.Group) uint32 { return g.GetNumber() })
	for _, c := range []struct {
		ino     rfs.InodeID
		group   uint32
		fetches int
	}{
		{rfs.RootInode, 0, 0}, {lent - BlockSize, 0, 0}, {attr.UserAccount(1<<32 - 1), 0, 0},
		{lent, 7, 1}, {attr.PackOf(lent), 7, 1}, {attr.GroupOf(lent), 7, 1}, {attr.InSnapshot(attr.SnapshotsTag, lent), 7, 1},
		{lent + BlockSize, 0, 2},
	} {
		if group, err := r.GroupOf(t.Context(), c.ino); err != nil || group != c.group || fetches != c.fetches {
			t.Errorf("%+v: group %d after %d fetches, %v", c, group, fetches, err)
		}
	}
	fail = down
	if _, err := r.GroupOf(t.Context(), lent+BlockSize); !errors.Is(err, down) {
		t.Errorf("a new block without the table: %v", err)
	}
}

type loop struct {
	transport.Conn
	header []byte
}

func (l *loop) Call(_ context.Context, _ wire.Op, hdr []byte, _, _ transport.Buf) (transport.Reply, error) {
	l.header = hdr
	return transport.Reply{}, nil
}

type request struct {
	transport.Request
	header []byte
}

func (r request) Header() []byte { return r.header }

func FuzzHeader(f *testing.F) {
	f.Add(uint32(0), []byte{8, 1})
	f.Add(uint32(300), []byte{})
	f.Add(uint32(0), []byte{0, 0xff, 0xff, 0xff, 0xff, 0x7f})
	f.Fuzz(func(t *testing.T, group uint32, hdr []byte) {
		l := new(loop)
		if _, err := To(l, group).Call(t.Context(), wire.OpMeta, hdr, nil, nil); err != nil {
			t.Fatal(err)
		}
		got, req := Split(request{header: l.header})
		isMessage := len(hdr) == 0 || hdr[0] != 0
		if (group != 0 || isMessage) && (got != group || !bytes.Equal(req.Header(), hdr)) {
			t.Errorf("%x to group %d arrives as %x at group %d", hdr, group, req.Header(), got)
		}
	})
}
