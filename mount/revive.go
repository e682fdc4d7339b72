package mount

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/handover"
	"rfs/mount/internal/journal"
)

// A holder's successor goes on from the journal of a dead process (records.go):
//
//  1. It rebuilds the tables (restore.go). Files with changes that only the dead process had fail from now on.
//  2. The requests that were under way fail if they change something, since that may have happened. The others are held.
//  3. The kernel drops the pages of open files, and forgets its names. A dirty page is refused, and its file fails.
//  4. The new session adopts these files and their locks, while the dead one still keeps other nodes out.
//  5. The dead session ends. The targets refuse its late writes, and the service recovers the sizes of its files.
//  6. The files are opened again, and the held requests are answered.

const (
	// maxStarts ends a mount whose successors all die before they serve.
	maxStarts = 5
	// A request that was under way at two deaths is repeated apart from the other ones, and fails at its third. The next
	// one follows after suspectTime at the latest, and a wait for a lock is cleared then.
	alone, suspectTime = 2, time.Second
	// adoptWait is how long the locks wait to learn which files have lost dirty pages. The dead session expires meanwhile.
	adoptWait = 3 * time.Second
)

// Revive is Mount for the command in Config.Successor. first has only that and the Point. connect returns the Config of
// the mount that the Offer describes. After an error the process must exit, which ends the mount. It is meant for rfs's
// own command.
func Revive(ctx context.Context, first Config, connect func(context.Context, handover.Offer) (Config, error)) (*Server, error) {
	died := time.Now()
	j, x, err := openJournal()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go watchDevice(ctx, cancel)
	dropEarly(j.Handles.All())
	awaitExit(ctx, j.Head.PID)
	dead, pending := j.Sessions.All(), j.Requests.Pending(pipeFD, isPending)
	stopHolder, err := runHolder(first.Successor, first.Point, nil, watchdogFD, deviceFD, journalFD, pipeFD)
	if err != nil {
		return nil, err
	}
	defer stopHolder()
	stopFreeing := freeKilled(ctx, pending)
	cfg, err := connect(ctx, x.Offer)
	if stopFreeing(); err != nil {
		return nil, errors.Join(err, context.Cause(ctx))
	}
	s := &Server{cfg: cfg.withDefaults(), point: cfg.Point}
	if err := s.inherit(deviceFD, &x.Device, j); err != nil {
		return nil, err
	}
	client := s.fs.records.restore(pending)
	suspects := s.holdPending(pending)
	s.fs.rings.start(s.fs)
	stopHolder()
	s.start()
	_, _ = unix.Write(watchdogFD, []byte("\n")) // there may be none
	_ = errors.Join(unix.Close(watchdogFD), unix.Close(pipeFD), unix.Close(programFD))
	if err := s.succeed(ctx, client, dead, died); err != nil {
		j.Void()
		return nil, errors.Join(err, context.Cause(ctx))
	}
	j.Head.Starts = 0
	s.repeat(pending, suspects)
	go s.fs.pins.causeProbe()
	return s, nil
}

func openJournal() (_ *journal.Journal, x description, _ error) {
	for fd := watchdogFD; fd <= programFD; fd++ {
		unix.CloseOnExec(fd)
	}
	j, err := journal.Open(journalFD)
	if err != nil {
		return nil, x, fmt.Errorf("only the holder of a mount starts its successor: %w", err)
	}
	if j.Head.Starts++; j.Head.Starts > maxStarts {
		return nil, x, fmt.Errorf("%d successors in a row have died", maxStarts)
	} else if j.Head.Voids.Load() > 0 {
		return nil, x, errors.New("the mount was ending or evicted, or had over a million open files or known directories")
	}
	text, _, _ := bytes.Cut(j.Head.Mount[:], []byte{0})
	return j, x, json.Unmarshal(text, &x)
}

// watchDevice cancels ctx if the mount ends.
func watchDevice(ctx context.Context, cancel context.CancelCauseFunc) {
	for more := true; more; more = pause.For(ctx, 100*time.Millisecond) {
		if n, _ := unix.Poll([]unix.PollFd{{Fd: deviceFD}}, 0); n > 0 {
			cancel(errors.New("it was unmounted"))
		}
	}
}

// dropEarly drops most pages at once, in case that this node cannot reach the cluster while its session expires. A drop
// waits for dirty and locked pages until the mount serves.
func dropEarly(handles []*journal.Handle) {
	const atOnce = 16
	files := make(chan rfs.InodeID, len(handles))
	for _, h := range handles {
		if h.Access == unix.O_RDONLY {
			files <- h.Inode
		}
	}
	close(files)
	for range atOnce {
		go func() {
			for ino := range files {
				m := invalidation(uint64(ino), 0, 0)
				_, _ = unix.Write(deviceFD, m.bytes()) // ENOENT: the kernel has forgotten the inode
			}
		}()
	}
}

// awaitExit returns when no thread of a dying process can still read or answer a request. One that sleeps waits in a
// drop for this process.
func awaitExit(ctx context.Context, pid int32) {
	runs := func(path string) bool {
		stat, _ := os.ReadFile(path)
		return bytes.Contains(stat, []byte(") R "))
	}
	_ = until(ctx, recallStall, func() bool { // another process has got the id
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
		return !slices.ContainsFunc(threads, runs)
	})
}

// isPending asks the kernel whether it waits for the answer to a request. It acknowledges an INTERRUPT of it, which has
// no effect, and fails for an unknown request.
func isPending(unique uint64) bool { return answerEarly(unique|1, 0) == nil }

func answerEarly(unique uint64, errno unix.Errno) error {
	m := fuse.OutHeader{Length: uint32(outHeader), Status: -int32(errno), Unique: unique}
	_, err := unix.Write(deviceFD, unsafe.Slice((*byte)(unsafe.Pointer(&m)), outHeader))
	return err
}

// freeKilled fails the requests of programs that are killed while nobody reads the device's INTERRUPTs. The kernel does
// so itself for requests that were not read. A FLUSH stays, since it drops locks.
func freeKilled(ctx context.Context, pending []journal.Pending) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var freeing sync.WaitGroup
	freeing.Go(func() {
		for pause.For(ctx, time.Second) {
			for _, p := range pending {
				if h := header(p.Bytes); h.Opcode != opFlush && h.Opcode != opRelease && !isWriteBack(p.Bytes) && fateOf(h.Pid) == dies {
					_ = answerEarly(h.Unique, unix.EINTR) // it may have been answered
				}
			}
		}
	})
	return func() {
		cancel()
		freeing.Wait()
	}
}

// holdPending holds all requests from now on, and fails those of the dead process that cannot be repeated. It returns the
// numbers of those that may have caused two deaths.
func (s *Server) holdPending(pending []journal.Pending) (suspects map[uint64]bool) {
	r, suspects := s.fs.records, map[uint64]bool{}
	s.fs.hold.raise(rankPages)
	for _, p := range pending {
		h := header(p.Bytes)
		if !isPending(h.Unique) { // see freeKilled
			r.Requests.Answered(h.Unique)
			continue
		}
		if mayRepeat(p) {
			suspects[h.Unique] = p.Deaths > 0
			s.fs.hold.takes(p.Bytes, rankOf(p.Bytes))
			continue
		}
		s.cfg.Log.Warn("a request that was under way fails", "opcode", h.Opcode, "inode", node(h.NodeId).String(), "pid", h.Pid, "deaths", p.Deaths+1)
		out := make([]byte, outHeader)
		s.dev.send(out[:r.refuse(p.Bytes, out)])
		r.Requests.Answered(h.Unique)
	}
	return suspects
}

func mayRepeat(p journal.Pending) bool {
	return len(p.Bytes) == journal.Length(p.Bytes) && changedBy(p.Bytes) == 0 && header(p.Bytes).Opcode != opIoctl && p.Deaths < alone
}

// succeed takes the files over from the dead sessions.
func (s *Server) succeed(ctx context.Context, x *handover.Client, dead []*journal.Session, died time.Time) error {
	fs, sessions := s.fs, map[rfs.SessionID]uint64{}
	for _, d := range dead {
		sessions[d.ID] = d.Nonce
	}
	fs.limited.add(heldPlaces)
	defer fs.limited.add(-heldPlaces)
	files := fs.openFiles(func(*file) bool { return true })
	dropped := make(chan struct{})
	go func() {
		defer close(dropped)
		_ = fs.dropPages(fs.base, files) // it fails only at the mount's end
	}()
	pause.Until(ctx, adoptWait, dropped)
	err := fs.c.Succeed(ctx, x, sessions, func() {
		pause.For(ctx, namesTime-time.Since(died))
		pause.Until(ctx, recallStall, dropped)
	})
	if err != nil {
		return err
	}
	for _, d := range dead {
		fs.records.Sessions.Remove(d)
	}
	if pause.IsOver(dropped) && (fs.pages.copies == nil || !slices.ContainsFunc(fs.hold.requests(), truncates)) {
		fs.records.oldPages.Clear()
		return nil
	}
	go func() { // a held request keeps dirty pages back
		<-dropped
		time.AfterFunc(recallWait, fs.records.oldPages.Clear)
	}()
	return nil
}

// repeat answers the held requests, and the suspects among them one after the other.
func (s *Server) repeat(pending []journal.Pending, suspects map[uint64]bool) {
	kept := s.dev.requests
	for unique := range suspects {
		kept.SetDeaths(unique, 1)
	}
	s.dev.replay(slices.DeleteFunc(s.fs.hold.lift(), func(r []byte) bool { return suspects[header(r).Unique] }))
	s.fs.hold.active[rankCall].Add(1) // an upgrade must not leave the suspects behind
	go func() {
		for _, p := range pending {
			if unique := header(p.Bytes).Unique; suspects[unique] {
				kept.SetDeaths(unique, alone)
				s.dev.replay([][]byte{p.Bytes})
				_ = until(s.fs.base, suspectTime, func() bool { return !kept.SetDeaths(unique, alone) }) // it may wait for a lock
			}
		}
		s.fs.hold.end(rankCall)
		pause.For(s.fs.base, suspectTime)
		for _, p := range pending {
			if h := header(p.Bytes); h.Opcode == opSetlkw {
				kept.SetDeaths(h.Unique, 0)
			}
		}
	}()
}
