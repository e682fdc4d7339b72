package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/group"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

// Two of three replicas are lost for good. The cluster goes on with the third, under a new term, and grows again.
func TestRecoverFromOneReplica(t *testing.T) { synctest.Test(t, testRecoverFromOneReplica) }

func testRecoverFromOneReplica(t *testing.T) {
	c := began(t, 3, nil)
	c.sync = true
	cl := c.session(attr.Events{})
	for i := range 20 {
		c.mkdir(cl, fmt.Sprint("d", i))
	}
	left := c.Leader()
	c.level(left)
	s := c.Replicas[left]
	before := s.R.st.Summary()
	next, epoch := before.Counters.NextInode, before.Map.Epoch
	term := s.R.Stats().Term
	for i := range c.Replicas {
		c.Stop(i)
	}
	sv := metatest.Must[*Survivor](t)(OpenSurvivor("store", s.FS, nil))
	rec := metatest.Must[Recovery](t)(sv.Report())
	if len(rec.Members) != 3 || rec.Inodes != 21 || rec.Time == nil || rec.Replica != s.R.ID() || rec.Cluster != metatest.ClusterID {
		t.Errorf("it goes on with %+v", rec)
	}
	metatest.OK(t, sv.Recover(s.Addr))
	metatest.OK(t, sv.Close())
	c.Start(left, false)
	c.Eventually("leader", func() bool { return s.R.lead.Load() != nil })
	c.mkdir(cl, "after") // the session goes on
	if got := metatest.Must[attr.Attr](t)(cl.Lookup(c.Ctx(), rfs.RootInode, "after")); uint64(got.Inode) <= next || s.R.Stats().Term <= term {
		t.Errorf("inode %v in term %d: want one above %d in a term above %d", got.Inode, s.R.Stats().Term, next, term)
	}
	m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	if m.Epoch <= epoch+placement.EpochLeap || m.IsUp(m.Targets[0].ID) {
		t.Errorf("the map has epoch %d, after %d, and %+v", m.Epoch, epoch, m.Targets[0])
	}
	metatest.OK(t, cl.RegisterTarget(c.Ctx(), m.Targets[0], true))
	if rep := s.R.group.ServeRaft(c.Ctx(), nil, &metapb.RaftBatch{Cluster: rec.Cluster[:], From: 4, To: s.R.ID()}); rep.GetStatus() != uint32(wire.StatusGone) {
		t.Errorf("one that was added after what this replica knew is told %v", rep)
	}
	// The others' stores are of no use: a replica that starts on one is told so. With empty ones they come back.
	other := (left + 1) % 3
	c.Start(other, false)
	c.Start((left+2)%3, false)
	c.Eventually("others that know", func() bool { return c.Replicas[other].R.removed() && c.Replicas[(left+2)%3].R.removed() })
	c.Stop(other)
	c.Replicas[other].FS = vfs.NewMem()
	c.Start(other, false)
	if id := metatest.Must[uint64](t)(cl.AddMember(c.Ctx(), c.Replicas[other].Addr)); id != 4+state.MemberLeap {
		t.Errorf("it is replica %d", id)
	}
	c.level(other)
	c.same(other, left)
}

// A leader can lose and regain its office between the check of a command and its proposal.
func TestAClearanceHoldsOnlyInItsTerm(t *testing.T) {
	for term, holds := range map[uint64]bool{3: true, 5: false} {
		e := group.Entry{Term: term, Command: &metapb.Command{Cleared: &metapb.Cleared{Term: 3, Since: 17}}}
		if got := commandOf(&e).GetCleared(); (got != nil) != holds {
			t.Errorf("in term %d the command has the clearance %v", term, got)
		}
	}
}

// A backup is taken while names are made, and becomes a cluster of its own.
func TestBackup(t *testing.T) { synctest.Test(t, testBackup) }

func testBackup(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.session(attr.Events{})
	for i := range 200 { // more than a chunk
		metatest.OK(t, cl.Setxattr(c.Ctx(), rfs.RootInode, fmt.Sprint("user.", i), make([]byte, 16<<10), 0))
	}
	c.mkdir(cl, "kept")
	metatest.OK(t, cl.Settle(c.Ctx(), rfs.RootInode))
	var file bytes.Buffer
	chunks := 0
	keys, size, err := cl.Backup(c.Ctx(), &file, func(int64) { // names that are made meanwhile are not in it
		chunks++
		c.mkdir(cl, fmt.Sprint("later", chunks))
		metatest.OK(t, cl.Settle(c.Ctx(), rfs.RootInode))
	})
	metatest.OK(t, err)
	if chunks < 3 || int(size) != file.Len() || keys < 200 {
		t.Errorf("%d keys and %d bytes in %d chunks", keys, size, chunks)
	}
	if rep := c.Replicas[0].R.group.Backup(&metapb.Backup{}); rep.GetStatus() != uint32(wire.StatusBadRequest) {
		t.Errorf("a request without an id: %v", rep)
	}
	if again, _, err := cl.Backup(c.Ctx(), new(bytes.Buffer), nil); err != nil || again <= keys {
		t.Errorf("a second one has %d keys, after %d: %v", again, keys, err)
	}

	for _, cut := range []int{0, 10, 30, file.Len() / 2, file.Len() - 1} {
		if _, err := Restore("store", vfs.NewMem(), bytes.NewReader(file.Bytes()[:cut]), nil); !errors.Is(err, codec.ErrBackup) {
			t.Errorf("of the first %d bytes: %v", cut, err)
		}
	}
	s := c.Replicas[0]
	if _, err := Restore("store", s.FS, bytes.NewReader(file.Bytes()), nil); !errors.Is(err, rfs.ErrNotEmpty) {
		t.Errorf("over another store: %v", err)
	}
	c.Stop(0)
	s.FS = vfs.NewMem()
	sv := metatest.Must[*Survivor](t)(Restore("store", s.FS, bytes.NewReader(file.Bytes()), nil))
	rec := metatest.Must[Recovery](t)(sv.Report())
	if rec.Replica != 2+state.MemberLeap || rec.Inodes != 2 {
		t.Errorf("it goes on with %+v", rec)
	}
	metatest.OK(t, sv.Recover(s.Addr))
	metatest.OK(t, sv.Close())
	c.Start(0, false)
	cl = c.session(attr.Events{})
	metatest.Must[attr.Attr](t)(cl.Lookup(c.Ctx(), rfs.RootInode, "kept"))
	if _, err := cl.Lookup(c.Ctx(), rfs.RootInode, "later1"); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("what came after the backup: %v", err)
	}
}

// A backup stays with the replica that began it when another one is elected. It fails if that replica stops.
func TestABackupGoesOnAfterAnElection(t *testing.T) {
	synctest.Test(t, testABackupGoesOnAfterAnElection)
}

func testABackupGoesOnAfterAnElection(t *testing.T) {
	var mute atomic.Value // the address of the replica whose Raft messages are lost
	c := began(t, 3, func(o *Options) {
		o.Transport = metatest.Tap(o.Transport, func(_ transport.Addr, call metatest.Call) metatest.Call {
			return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
				if mute.Load() == o.Addr.Address {
					return transport.Reply{}, rfs.ErrUnavailable
				}
				return call(ctx, op, hdr, src, dst)
			}
		})
	})
	c.sync = true
	cl := c.session(attr.Events{})
	for i := range 2*codec.ChunkSize/attr.MaxXattr + 1 {
		metatest.OK(t, cl.Setxattr(c.Ctx(), rfs.RootInode, fmt.Sprint("user.", i), make([]byte, attr.MaxXattr), 0))
	}
	var calm, troubled bytes.Buffer
	_, _, err := cl.Backup(c.Ctx(), &calm, nil)
	metatest.OK(t, err)
	_, _, err = cl.Backup(c.Ctx(), &troubled, func(done int64) {
		old := c.Leader()
		mute.Store(c.Replicas[old].Addr.Address)
		c.Eventually("election", func() bool { return c.Replicas[old].R.lead.Load() == nil })
		metatest.OK(t, cl.Setxattr(c.Ctx(), rfs.RootInode, fmt.Sprint("user.z", done), nil, 0)) // finds the new leader
	})
	if err != nil || !bytes.Equal(calm.Bytes(), troubled.Bytes()) {
		t.Fatalf("the backup has %d bytes, and %d without elections: %v", troubled.Len(), calm.Len(), err)
	}
	mute.Store("")
	if _, _, err := cl.Backup(c.Ctx(), io.Discard, func(int64) { c.Stop(c.Leader()) }); !errors.Is(err, rfs.ErrStale) {
		t.Errorf("without its replica: %v", err)
	}
	_, _, err = cl.Backup(c.Ctx(), io.Discard, nil)
	metatest.OK(t, err)
}
