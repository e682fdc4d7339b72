package resume_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/replica"
	"rfs/transport/wire"
)

// A further group hears of a session's end later than the first one. Programs must not notice where their files are.

// inEachGroup runs a test with files in the first group, and with files in a further one.
func inEachGroup(t *testing.T, test func(s *scene, group uint32)) {
	for g := range uint32(2) {
		t.Run(fmt.Sprint("group", g), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(newSceneWith(t, 2, ""), g) })
		})
	}
}

func (s *scene) dirIn(fs *resume.FS, group uint32, name string) rfs.InodeID {
	s.Helper()
	dir, err := fs.Mknod(s.ctx, rfs.RootInode, name, attr.MknodSpec{Mode: attr.TypeDir | 0o755, Birth: attr.Birth{InGroup: true, Group: group}})
	s.ok(err)
	return dir.Inode
}

// fileIn makes an empty file in a new directory.
func (s *scene) fileIn(group uint32, dir string) *resume.File {
	s.Helper()
	f, _, err := s.here.Create(s.ctx, s.dirIn(s.here, group, dir), "f", attr.CreateSpec{Mode: 0o600}, client.OpenRead|client.OpenWrite)
	s.ok(err)
	s.ok(f.Sync(s.ctx))
	return f
}

// lockedIn is fileIn for a file whose lock the service has, since another client has asked for it. That client keeps
// the file open, so no open waits for a recall.
func (s *scene) lockedIn(group uint32) (mine, theirs *resume.File) {
	s.Helper()
	mine = s.fileIn(group, "locked")
	theirs = s.open(s.others, mine, client.OpenRead)
	s.ok(mine.Lock(s.ctx, flock(1, attr.WriteLock), false))
	s.keptOut(theirs)
	return mine, theirs
}

func (s *scene) keptOut(f *resume.File) {
	s.Helper()
	if err := f.Lock(s.ctx, flock(9, attr.WriteLock), false); !errors.Is(err, rfs.ErrWouldBlock) {
		s.Errorf("another client's lock: %v", err)
	}
}

// renewed returns when the client has replaced a session.
func (s *scene) renewed(id rfs.SessionID) {
	s.Helper()
	for ; s.here.Session() == id; time.Sleep(100 * time.Millisecond) {
		s.ok(s.ctx.Err())
	}
}

func TestLocksAndBytesComeBackRightAfterTheEnd(t *testing.T) {
	inEachGroup(t, func(s *scene, g uint32) {
		locked, theirs := s.lockedIn(g)
		written := s.fileIn(g, "written")
		for _, text := range []string{"one", "two"} {
			h, id := s.cable.cut(all), s.here.Session()
			s.write(written, text, 0)
			s.expire()
			close(h.over)
			s.renewed(id)
			s.ok(errors.Join(locked.Sync(s.ctx), written.Sync(s.ctx)))
			s.has(written, text)
			s.keptOut(theirs)
		}
	})
}

func TestAnUnlockDuringTheReclaimStays(t *testing.T) {
	inEachGroup(t, func(s *scene, g uint32) {
		s.timeout = time.Second
		s.cable, s.first, s.here = s.client()
		mine, theirs := s.lockedIn(g)
		h, id := s.cable.cut(all), s.here.Session()
		time.Sleep(27 * time.Second)
		s.ok(s.dev.StopTarget(2)) // a further group hears of the end when this target is down
		s.expire()
		close(h.over)
		time.Sleep(900 * time.Millisecond)
		_ = s.here.Lock(s.ctx, mine.Inode(), flock(1, attr.Unlock), false) // it may time out
		s.renewed(id)
		s.ok(theirs.Lock(s.ctx, flock(9, attr.WriteLock), false))
	})
}

func TestALockComesBackAfterASecondLossDuringTheReclaim(t *testing.T) {
	inEachGroup(t, func(s *scene, g uint32) {
		writer, theirs := s.lockedIn(g)
		mine := s.open(s.here, writer, client.OpenRead)
		s.ok(errors.Join(mine.Lock(s.ctx, flock(1, attr.WriteLock), false), writer.Close(s.ctx)))
		h, id := s.cable.cut(all), s.here.Session()
		s.expire()

		// The line breaks again when the second session has the lock.
		again := &hold{on: all, hit: make(chan struct{}), over: make(chan struct{})}
		question, err := proto.Marshal(&metapb.Query{Op: &metapb.Query_Untouched{Untouched: &metapb.Untouched{Inode: uint64(mine.Inode()), Session: uint32(id)}}})
		s.ok(err)
		var asked atomic.Bool
		s.cable.see.Store(new(func(hdr []byte) {
			if bytes.Contains(hdr, question) && !asked.Swap(true) {
				s.keptOut(theirs)
				s.cable.also.Store(again)
			}
		}))
		close(h.over)
		for second := id; second == id; {
			second = rfs.SessionID(<-s.expiries)
		}
		time.Sleep(50 * time.Millisecond)
		rest := s.cable.cut(func(op wire.Op) bool { return op != wire.OpEvents }) // the poll is answered first
		close(again.over)
		time.Sleep(20 * time.Millisecond)
		close(rest.over)
		s.renewed(id)
		s.ok(mine.Lock(s.ctx, flock(1, attr.WriteLock), false))
		s.keptOut(theirs)
	})
}

func TestAnEvictedClientTakesNothingBackUnderANewLeader(t *testing.T) {
	inEachGroup(t, func(s *scene, g uint32) {
		f := s.fileIn(g, "d")
		s.write(f, "old", 0)
		s.ok(errors.Join(f.Sync(s.ctx), f.Lock(s.ctx, flock(1, attr.WriteLock), false)))
		h, id := s.cable.cut(all), s.here.Session()
		s.write(f, "new", 0)
		time.Sleep(10 * time.Second) // its last poll is over
		s.ok(s.dev.Admin().Meta.Evict(s.ctx, id))
		s.ok(s.dev.StopMeta(0))
		s.ok(s.dev.StartMeta(s.ctx, 0))
		time.Sleep(10 * time.Second)
		close(h.over)
		s.renewed(id)
		s.lost("a sync", f.Sync(s.ctx))
		s.has(s.open(s.others, f, client.OpenRead), "old")
	})
}

func TestTheSuccessorOfAKilledWriterFindsItsBytes(t *testing.T) {
	inEachGroup(t, func(s *scene, g uint32) {
		f, text := s.fileIn(g, "d"), strings.Repeat("x", 5000)
		s.open(s.others, f, client.OpenRead)
		s.write(f, text, 0)
		s.ok(f.Flush(s.ctx))
		s.has(s.succeed(f), text)
	})
}

// The session has joined that group after its backup, so only that group calls it lost.
func TestALockInTheFirstGroupOutlastsTheRecoveryOfAnother(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		s := newSceneWith(t, 2, dir)
		far := s.dirIn(s.others, 1, "far")
		mine, theirs := s.lockedIn(0)
		s.ok(theirs.Close(s.ctx))
		_, _, third := s.client()
		theirs = s.open(third, mine, client.OpenRead)
		group, err := s.dev.Admin().Meta.Group(s.ctx, 1)
		s.ok(err)
		var backup bytes.Buffer
		_, _, err = group.BackupGroup(s.ctx, &backup, func(int64) {})
		s.ok(err)
		_, err = s.here.Mknod(s.ctx, far, "x", attr.MknodSpec{Mode: attr.TypeDir | 0o755})
		s.ok(errors.Join(err, s.here.SyncDir(s.ctx, far)))

		id := s.here.Session()
		s.ok(s.dev.StopMeta(0))
		stores, _ := filepath.Glob(dir + "/*/*/group-1")
		if len(stores) != 1 {
			t.Fatalf("the group's stores are %v", stores)
		}
		s.ok(os.RemoveAll(stores[0]))
		restored, err := replica.Restore(stores[0], nil, &backup, nil)
		s.ok(err)
		s.ok(errors.Join(restored.Recover(node.ParseAddr(s.dev.ClientConfig().Meta[0])), restored.Close(), s.dev.StartMeta(s.ctx, 0)))
		s.renewed(id)
		s.ok(mine.Lock(s.ctx, flock(1, attr.WriteLock), false)) // a sync may report the recovery, as a loss of unsynced writes
		s.keptOut(theirs)
	})
}
