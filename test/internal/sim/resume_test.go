package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// A returner is a client that goes on with a new session, as a mount does.
type returner struct {
	*resume.FS
	s    *story
	name string
}

// returner starts one. With soft, its calls give up after that time.
func (s *story) returner(name string, soft time.Duration) (r returner, end func()) {
	h := s.c.net.Boot(name)
	meta := s.c.metaClient(h)
	c, err := client.New(s.ctx, client.Config{Meta: meta, Transport: s.c.transport(h), Arena: s.c.arena, Memory: 8 << 20, Name: name, Soft: soft, WriteBehind: time.Hour, Logger: s.c.log})
	s.must(err)
	r = returner{resume.New(c, true, func(rfs.InodeID) {}, s.c.log), s, name}
	return r, func() {
		r.Stop()
		s.must(errors.Join(c.Close(s.ctx), meta.Close(s.ctx)))
	}
}

const awayTime = 10 * sessionLease

// leave cuts the client off from all daemons for awayTime.
func (r returner) leave() {
	for _, daemons := range [][]*daemon{r.s.c.metas, r.s.c.stores} {
		for _, d := range daemons {
			r.s.c.net.Cut(r.name, d.name, awayTime)
		}
	}
}

var writeLock = attr.LockSpec{Owner: 1, Flock: true, Type: attr.WriteLock}

// busy returns a new file of the client's name, which is locked and has the bytes "synced", and behind them " unwritten" in the client's memory.
func (r returner) busy() *resume.File {
	s := r.s
	f, _, err := r.Create(s.ctx, s.dir, r.name, attr.CreateSpec{Mode: 0o644}, client.OpenRead|client.OpenWrite)
	s.must(err)
	_, err = f.WriteAt(s.ctx, []byte("synced"), 0)
	s.must(errors.Join(err, f.Sync(s.ctx), f.Lock(s.ctx, writeLock, false)))
	_, err = f.WriteAt(s.ctx, []byte(" unwritten"), 6)
	s.must(err)
	return f
}

// isBack checks that the file of busy has all its bytes, and its lock in the newest session.
func (r returner) isBack(f *resume.File, other actor) {
	r.s.Helper()
	other.expect(r.name, []byte("synced unwritten"))
	if l, err := other.TestLock(r.s.ctx, f.Inode(), writeLock); err != nil || l == nil || l.Session != r.Session() {
		r.s.Errorf("the lock of %s is %+v: %v", r.name, l, err)
	}
}

func TestASoftClientFailsWhileItIsAwayAndThenGoesOn(t *testing.T) {
	tell(t, func(s *story) {
		r, end := s.returner("soft", sessionLease/2)
		defer end()
		f, first := r.busy(), r.Session()
		r.leave()
		left, failed := time.Now(), 0
		for {
			began := time.Now()
			_, err := r.Getattr(s.ctx, rfs.RootInode)
			if err == nil && r.Session() != first {
				break
			}
			if err == nil { // the directory is delegated, and the lease holds
				pause.For(s.ctx, time.Second)
			} else if failed++; !errors.Is(err, rfs.ErrUnavailable) || time.Since(began) > sessionLease || time.Since(left) > 2*awayTime {
				s.Fatalf("after %v a call took %v: %v", time.Since(left), time.Since(began), err)
			}
		}
		if failed == 0 {
			s.Error("no call gave up")
		}
		s.must(f.Sync(s.ctx))
		r.isBack(f, s.actor("other"))
		s.must(f.Close(s.ctx))
	})
}

// A cluster of version 2 does not know what others did meanwhile.
func TestInAClusterOfVersion2OnlyReadersComeBack(t *testing.T) {
	tellSeed(t, 7, 0, func(s *story) {
		if v := s.c.version(); v != placement.Version2 {
			s.Fatalf("the seed has version %d", v)
		}
		other := s.actor("other")
		other.put("input", []byte("input"))
		r, end := s.returner("old", 0)
		defer end()
		a, err := r.Lookup(s.ctx, s.dir, "input")
		s.must(err)
		input, err := r.Open(s.ctx, a.Inode, client.OpenRead)
		s.must(err)
		f, first := r.busy(), r.Session()
		r.leave()
		pause.For(s.ctx, awayTime/2)
		if err := f.Sync(s.ctx); !errors.Is(err, rfs.ErrSessionLost) {
			s.Errorf("a sync of bytes that others may have overtaken: %v", err)
		}
		p := make([]byte, 10)
		if n, err := input.ReadAt(s.ctx, p, 0); !errors.Is(err, io.EOF) || string(p[:n]) != "input" || r.Session() == first {
			s.Errorf("session %d reads %q: %v", r.Session(), p[:n], err)
		}
		other.expect("old", []byte("synced"))
		s.must(errors.Join(other.Lock(s.ctx, f.Inode(), writeLock, false), f.Close(s.ctx), input.Close(s.ctx)))
		_, err = r.Mknod(s.ctx, s.dir, "new", attr.MknodSpec{Mode: attr.TypeDir | 0o755})
		s.must(err)
	})
}

// A switch restarts.
func TestManyClientsComeBackAtOnce(t *testing.T) {
	tell(t, func(s *story) {
		all, first := map[returner]*resume.File{}, map[rfs.SessionID]bool{}
		for i := range 20 {
			r, end := s.returner(fmt.Sprint("node", i), 0)
			defer end()
			all[r], first[r.Session()] = r.busy(), true
		}
		for r := range all {
			r.leave()
		}
		soon, cancel := context.WithTimeout(s.ctx, 2*awayTime)
		defer cancel()
		var syncs sync.WaitGroup
		for r, f := range all {
			syncs.Go(func() {
				if err := f.Sync(soon); err != nil || first[r.Session()] {
					s.Errorf("%s in session %d: %v", r.name, r.Session(), err)
				}
			})
		}
		syncs.Wait()
		other := s.actor("other")
		for r, f := range all {
			r.isBack(f, other)
			s.must(f.Close(s.ctx))
		}
	})
}
