package twin

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

// kill ends a's process, and waits for its successor.
func (s *story) kill(signal unix.Signal) {
	s.Helper()
	s.check(s.a.killServer(signal))
	_, err := s.a.server(s.a.killed)
	s.check(err)
}

func (s *story) killWhenStored() {
	s.Helper()
	mounttest.Eventually(s, "all is stored", s.a.hasStoredAll)
	s.kill(unix.SIGKILL)
}

func (s *story) fails(what string, err error) {
	s.Helper()
	if !errors.Is(err, unix.EIO) {
		s.Errorf("%s: %v, want EIO", what, err)
	}
}

// What the servers have goes on, also through an upgrade and a crash of the runtime.
func (s *story) stored() {
	synced, flushed, removed := s.create("/synced", "one "), s.create("/flushed", ""), s.create("/unnamed", "")
	s.check(errors.Join(os.Remove(removed.Name()), synced.Sync(), os.MkdirAll(s.a.point+"/cwd/sub", 0o755)))
	input := s.open(s.a.point+"/cwd/sub/input", os.O_RDONLY|os.O_CREATE|unix.O_DIRECT)
	whole, dir := strings.Repeat("x", stripe), s.open(s.a.point+"/cwd", os.O_RDONLY)
	for _, f := range []*os.File{flushed, removed} { // a whole stripe leaves at once, and its size does not
		_, err := f.WriteString(whole)
		s.check(err)
	}
	s.killWhenStored()
	s.upgrade()
	s.kill(unix.SIGABRT)
	_, err := synced.WriteString("two")
	s.check(errors.Join(err, synced.Sync()))
	s.has(s.open(s.b.point+"/synced", os.O_RDONLY), "one two")
	s.has(flushed, whole)
	for i := range 20 { // the mount gets the directory, and must still know that the file is open
		s.check(os.WriteFile(input.Name(), fmt.Append(nil, i), 0))
		s.has(input, fmt.Sprint(i))
	}
	s.has(removed, whole)
	if names, err := dir.Readdirnames(0); fmt.Sprint(names) != "[sub]" {
		s.Error(names, err)
	}
}

// A kill follows at once upon calls that leave no bytes behind.
func (s *story) noBytes() {
	log, input := s.open(s.a.point+"/wal", os.O_RDWR|os.O_CREATE|unix.O_DSYNC), s.create("/chmod", "kept")
	s.check(input.Sync())
	pid, err := s.a.server(0)
	_, wrote := log.WriteString("one")
	s.check(errors.Join(err, wrote, input.Chmod(0o600), unix.Kill(pid, unix.SIGKILL)))
	_, err = s.a.server(pid)
	s.check(err)
	s.has(log, "one")
	s.has(input, "kept")
}

// A soft mount gives up on calls during an outage, but not on itself.
func (s *story) soft() {
	if s.site.daemon == nil {
		s.Skip("the cluster runs outside this guest, which cannot stop it")
	}
	m, err := s.site.mount(",soft,timeo=50", true)
	s.check(err)
	defer m.unmount()
	s.check(os.WriteFile(s.b.point+"/soft", []byte("text"), 0o644))
	s.check(s.open(s.b.point+"/soft", os.O_RDONLY).Sync())
	s.site.daemon.kill()
	s.check(m.killServer(unix.SIGKILL))
	waits := until("the successor tries again", func() error {
		log, err := os.ReadFile(s.site.path("log"))
		return unless(bytes.Contains(log, []byte("still waits for the cluster")), "the revival", err)
	})
	s.check(errors.Join(waits, s.site.startDaemon()))
	s.check(until("the mount goes on", func() error { _, err := os.ReadFile(m.point + "/soft"); return err }))
}

// Suspects are repeated one after the other, and an upgrade comes in between.
func (s *story) suspects() {
	const waiters = 3
	held, got := s.open(s.b.point+"/wanted", os.O_RDWR|os.O_CREATE), make(chan error, waiters)
	s.check(lockAll(held, unix.F_OFD_SETLK))
	for range waiters {
		f := s.open(s.a.point+"/wanted", os.O_RDWR)
		go func() { got <- errors.Join(lockAll(f, unix.F_OFD_SETLKW), f.Close()) }()
	}
	s.killWhenStored()
	s.kill(unix.SIGKILL)
	s.upgrade()
	s.check(held.Close())
	for range waiters {
		s.check(<-got)
	}
}

func (s *story) lost() {
	dirty, table := s.create("/dirty", "old"), s.create("/table", "..")
	s.check(errors.Join(dirty.Sync(), table.Sync()))
	s.mapped(table, 2)[0] = 'a'
	_, err := dirty.WriteAt([]byte("new"), 0)
	s.check(err)
	s.kill(unix.SIGKILL)
	s.kill(unix.SIGKILL)
	s.upgrade()
	other := s.open(s.b.point+"/table", os.O_RDWR)
	_, err = other.WriteAt([]byte("b"), 1)
	s.check(err)
	// On a slow machine, the bytes may have left by themselves.
	for f, want := range map[*os.File]string{dirty: "new", table: "ab"} {
		if got, _ := os.ReadFile(strings.Replace(f.Name(), s.a.point, s.b.point, 1)); string(got) != want {
			_, err := f.ReadAt(make([]byte, 1), 0)
			s.fails("a read of "+f.Name(), err)
		}
	}
	if got, _ := os.ReadFile(other.Name()); string(got) != "ab" {
		s.has(other, ".b")
		s.fails("the next change", os.Chmod(s.a.point, 0o777))
		s.check(os.Mkdir(s.a.point+"/next", 0o755))
	}
}

// Kills at any moment fail no reader, repeat no append, and lose no file without an error.
func (s *story) anyMoment() {
	want := bytes.Repeat([]byte("input"), 100_000)
	s.check(errors.Join(os.WriteFile(s.b.point+"/read", want, 0o644), os.Mkdir(s.b.point+"/out", 0o755), os.WriteFile(s.b.point+"/lines", nil, 0o644)))
	var made []int // without an error since
	var kills atomic.Int32
	var lines int
	read := func(int) error {
		got, err := os.ReadFile(s.a.point + "/read")
		return unless(bytes.Equal(got, want), "a read", err)
	}
	seen := kills.Load()
	stop := s.repeat(read, read, func(i int) error {
		now, name := kills.Load(), fmt.Sprint("/out/", i)
		f, err := os.OpenFile(s.a.point+"/lines", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
		if lines = i; err == nil {
			_, err = fmt.Fprintln(f, i)
			err = errors.Join(err, f.Close(), os.WriteFile(s.a.point+name, []byte(name), 0o644))
		}
		if made = append(made[max(len(made)-50, 0):], i); err != nil {
			made, seen = nil, now
			return unless(errors.Is(err, unix.EIO), err.Error(), nil)
		}
		if now != seen {
			seen = now
			return s.hasOutputs(made[:len(made)-1])
		}
		return nil
	})
	for range max(3, *seedsFlag) {
		s.kill(unix.SIGKILL)
		kills.Add(1)
		s.check(read(0))
	}
	stop()
	text, err := os.ReadFile(s.b.point + "/lines")
	s.check(err)
	last := -1
	for line := range strings.FieldsSeq(string(text)) {
		was := last
		if _, err := fmt.Sscan(line, &last); err != nil || last <= was || last > lines {
			s.Fatalf("%q follows %d", line, was)
		}
	}
}

// hasOutputs accepts a missing file only if the next change fails, as after a further kill.
func (s *story) hasOutputs(made []int) error {
	for _, i := range made {
		name := fmt.Sprint("/out/", i)
		if got, err := os.ReadFile(s.b.point + name); string(got) != name {
			return unless(os.Chmod(s.a.point+"/out", 0o755) != nil, fmt.Sprint(name, " (", err, ")"), nil)
		}
	}
	return nil
}

// The dead process has not heard of its eviction.
func (s *story) evicted() {
	pid, err := s.a.server(0)
	host, _ := os.Hostname()
	s.check(errors.Join(err, unix.Kill(pid, unix.SIGSTOP)))
	s.rfs("client", "evict", fmt.Sprint(host, ":", pid))
	s.check(unix.Kill(pid, unix.SIGKILL))
	if _, err := os.Stat(s.a.point + "/any"); !errors.Is(err, unix.ENOTCONN) && !errors.Is(err, unix.ECONNABORTED) {
		s.Errorf("the mount goes on: %v", err)
	}
}

// A read lock must not vouch for a table that has lost its stores, as SQLite's on the index of a WAL would.
func (s *story) barred() {
	table := s.create("/index", "..")
	s.check(errors.Join(table.Sync(), unix.FcntlFlock(table.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_RDLCK})))
	s.mapped(table, 2)[0] = 'a'
	s.kill(unix.SIGKILL)
	s.upgrade()
	if got, _ := os.ReadFile(s.b.point + "/index"); string(got) == "a." {
		return // the kernel has written the page in time
	}
	s.check(lockAll(s.open(s.b.point+"/index", os.O_RDWR), unix.F_OFD_SETLK))
	s.fails("the next change", os.Chmod(s.a.point, 0o777))
	_, err := os.ReadFile(table.Name())
	s.fails("a new open", err)
	table.Close()
	s.has(s.open(table.Name(), os.O_RDONLY), "..")
}
