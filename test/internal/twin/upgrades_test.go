package twin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/handover"
	"rfs/internal/host/hosttest"
	"rfs/mount/mounttest"
	"rfs/rfsclient"
)

// A story has a mount a, which gets successors, and another node's mount b.
type story struct {
	*testing.T
	site *Site
	a, b *mount
}

// TestSuccessors upgrades and kills the processes of mounts. -seeds sets the number of kills at any moment.
func TestSuccessors(t *testing.T) {
	hosttest.Needs(t, hosttest.RootMounts)
	site := <-startSites(t, binaries(t), 1)
	for name, tell := range map[string]func(*story){
		"upgrade/handles": (*story).handles, "upgrade/busy": (*story).busy, "upgrade/broken": (*story).broken,
		"kill/stored": (*story).stored, "kill/lost": (*story).lost, "kill/locks": (*story).locks,
		"kill/any-moment": (*story).anyMoment, "kill/evicted": (*story).evicted, "kill/barred": (*story).barred,
		"kill/no-bytes": (*story).noBytes, "kill/soft": (*story).soft, "kill/suspects": (*story).suspects,
		"upgrade/refused": (*story).refused, "upgrade/hidden": (*story).hidden,
	} {
		t.Run(name, func(t *testing.T) {
			s := &story{T: t, site: site}
			s.a, s.b = s.mount(strings.HasPrefix(name, "kill")), s.mount(false)
			defer func() {
				if t.Failed() {
					t.Log(site.KeepLogs(t.Name()))
				}
			}()
			tell(s)
		})
	}
}

func (s *story) check(err error) { s.Helper(); mounttest.Check(s, err) }

// mount also checks that the first process passes SIGTERM on, and lasts as long as the mount.
func (s *story) mount(background bool) *mount {
	m, err := s.site.mount("", background)
	s.check(err)
	s.Cleanup(func() {
		if m.hasEnded() {
			s.Error("the first process has ended before its mount")
		}
		if m.unmount(); !background && !m.cmd.ProcessState.Success() {
			s.Error(m.cmd.ProcessState)
		}
	})
	return m
}

func (s *story) open(path string, flags int) *os.File {
	s.Helper()
	f, err := os.OpenFile(path, flags, 0o644)
	s.check(err)
	s.Cleanup(func() { f.Close() })
	return f
}

func (s *story) create(name, text string) *os.File {
	f := s.open(s.a.point+name, os.O_RDWR|os.O_CREATE)
	_, err := f.WriteString(text)
	s.check(err)
	return f
}

func (s *story) mapped(f *os.File, size int) []byte {
	m, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	s.check(err)
	s.Cleanup(func() { s.check(unix.Munmap(m)) })
	return m
}

func (s *story) has(f *os.File, want string) {
	s.Helper()
	got := make([]byte, len(want)+1)
	if n, err := f.ReadAt(got, 0); string(got[:n]) != want {
		s.Errorf("%s has %.40q (%v), want %.40q", f.Name(), got[:n], err, want)
	}
}

func (s *story) rfs(args ...string) string {
	s.Helper()
	out, err := s.site.output(s.site.bin+"/rfs", args...)
	s.check(err)
	return out
}

func (s *story) upgrade() {
	s.Helper()
	out := s.rfs("mount", "--upgrade", s.a.point)
	s.Log(out)
	s.hasSessions(regexp.MustCompile(`process (\d+)`).FindStringSubmatch(out)[1])
}

// hasSessions wants one session of b, and one of the given process.
func (s *story) hasSessions(pid string) {
	s.Helper()
	var all []struct{ Name, Version string }
	out := s.rfs("client", "ls", "--json")
	s.check(json.Unmarshal([]byte(out[strings.Index(out, "["):]), &all))
	if len(all) != 2 || !strings.Contains(out, ":"+pid+`"`) || all[0].Version+all[1].Version == "" {
		s.Errorf("process %s serves, and the sessions are %v", pid, all)
	}
}

func (s *story) handles() {
	s.check(errors.Join(os.WriteFile(s.b.point+"/input", []byte("old"), 0o644), os.MkdirAll(s.a.point+"/dir/sub", 0o755)))
	written, removed, m := s.create("/written", "one "), s.create("/removed", "kept"), s.mapped(s.create("/mapped", "..."), 3)
	input, dir := s.open(s.a.point+"/input", os.O_RDONLY), s.open(s.a.point+"/dir", os.O_RDONLY)
	s.has(input, "old")
	m[0] = 'a'
	s.check(errors.Join(os.Remove(removed.Name()), os.WriteFile(s.a.point+"/closed", []byte("small"), 0o644)))
	s.upgrade()
	m[1] = 'b'
	s.upgrade()
	_, err := written.WriteString("two")
	s.check(errors.Join(err, written.Sync(), os.WriteFile(s.b.point+"/input", []byte("new"), 0)))
	s.has(removed, "kept")
	s.has(input, "new")
	for name, want := range map[string]string{"/written": "one two", "/mapped": "ab.", "/closed": "small"} {
		s.has(s.open(s.b.point+name, os.O_RDONLY), want)
	}
	if names, err := dir.Readdirnames(0); fmt.Sprint(names) != "[sub]" {
		s.Error(names, err)
	}
}

func lockAll(f *os.File, cmd int) error {
	for {
		if err := unix.FcntlFlock(f.Fd(), cmd, &unix.Flock_t{Type: unix.F_WRLCK}); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// Each node waits for a lock of the other. Neither gets it before the holder closes its file.
func (s *story) locks() {
	ours, flocked, theirs := s.create("/ours", ""), s.create("/flocked", ""), s.open(s.b.point+"/theirs", os.O_RDWR|os.O_CREATE)
	s.check(errors.Join(lockAll(ours, unix.F_SETLK), unix.Flock(int(flocked.Fd()), unix.LOCK_EX), lockAll(theirs, unix.F_OFD_SETLK)))
	got := make(chan error, 2)
	for _, path := range []string{s.b.point + "/ours", s.a.point + "/theirs"} {
		f := s.open(path, os.O_RDWR)
		go func() { got <- lockAll(f, unix.F_OFD_SETLKW) }()
	}
	s.killWhenStored()
	s.upgrade()
	s.killWhenStored()
	other := int(s.open(s.b.point+"/flocked", os.O_RDONLY).Fd())
	if err := unix.Flock(other, unix.LOCK_SH|unix.LOCK_NB); len(got) > 0 || !errors.Is(err, unix.EAGAIN) {
		s.Errorf("%d waits have ended, and flock gives %v", len(got), err)
	}
	s.check(errors.Join(ours.Close(), theirs.Close(), flocked.Close(), <-got, <-got))
	mounttest.Eventually(s, "flock", func() bool { return unix.Flock(other, unix.LOCK_EX|unix.LOCK_NB) == nil })
}

// No call fails or takes effect twice, also in a ring, or while it fills a mapping that the upgrade drops.
func (s *story) busy() {
	const size = 64 << 10
	ring, err := rfsclient.OpenRing(s.a.point)
	s.check(err)
	defer ring.Close()
	buffer, byRing, log := ring.Alloc(size), s.create("/ring", ""), s.open(s.a.point+"/log", os.O_WRONLY|os.O_CREATE|os.O_TRUNC|os.O_APPEND)
	two := strings.Repeat("a", size) + strings.Repeat("b", size)
	input := s.open(s.create("/two", two).Name(), os.O_RDONLY|unix.O_DIRECT)
	output, got := s.create("/buffer", two[:size]), make([]byte, size)
	m := s.mapped(output, size)
	stop := s.repeat(func(i int) error {
		_, err := log.Write([]byte{1})
		st, _ := log.Stat()
		return unless(err == nil && st.Size() == int64(i+1), "an append", err)
	}, func(int) error {
		return errors.Join(os.Mkdir(s.a.point+"/made", 0o755), unix.Rename(s.a.point+"/made", s.a.point+"/moved"), unix.Rmdir(s.a.point+"/moved"))
	}, func(i int) error {
		_, wrote := ring.WriteAt(byRing, []byte{byte(i)}, 0)
		_, err := ring.ReadAt(byRing, buffer[:1], 0)
		return unless(buffer[0] == byte(i), "a ring", errors.Join(wrote, err))
	}, func(i int) error {
		_, filled := input.ReadAt(m, int64(i%2*size))
		_, err := output.ReadAt(got, 0)
		return unless(bytes.Count(got, []byte{"ab"[i%2]}) == size, "a read into a mapping", errors.Join(filled, err))
	})
	defer stop()
	s.upgrade()
	s.upgrade()
	if !strings.Contains(s.a.scrape(), `rfs_ring_objects{kind="rings"} 1`) {
		s.Error("the successor has no ring")
	}
}

func unless(right bool, what string, err error) error {
	if right && err == nil {
		return nil
	}
	return errors.Join(errors.New(what+" went wrong"), err)
}

// repeat runs each step again and again, until stop is called.
func (s *story) repeat(steps ...func(i int) error) (stop func()) {
	var stopped atomic.Bool
	var running sync.WaitGroup
	for _, step := range steps {
		running.Go(func() {
			for i := 0; !stopped.Load(); i++ {
				if err := step(i); err != nil {
					s.Errorf("round %d: %v", i, err)
					return
				}
			}
		})
	}
	return func() {
		stopped.Store(true)
		running.Wait()
	}
}

// The successor dies before each of its three answers. The old process goes on, and finds none of its locks in the way.
func (s *story) broken() {
	f := s.create("/broken", "")
	defer s.repeat(func(int) error { _, err := f.WriteAt([]byte("x"), 0); return err })()
	self, err := os.Executable()
	s.check(err)
	for answers := range 3 {
		script := s.TempDir() + "/rfs"
		s.check(s.site.command("sh", "-c", `printf '#!/bin/sh\n%s\n' "$1" >"$0"; chmod +x "$0"`, script, fmt.Sprintf(`exec %s relay %d %s/rfs "$@"`, self, answers, s.site.bin)))
		s.check(lockAll(f, unix.F_OFD_SETLK))
		if err := s.upgradeTo(script); err == nil || !strings.Contains(err.Error(), "the old process goes on serving") {
			s.Fatalf("after %d answers: %v", answers, err)
		}
		s.hasSessions(strconv.Itoa(s.a.cmd.Process.Pid))
	}
	s.check(lockAll(f, unix.F_OFD_SETLK))
	s.upgrade()
}

// A successor would wait for itself if it opened a log below the mount point.
func (s *story) hidden() {
	m := &mount{point: s.site.path("mnt/hides")}
	s.check(os.Mkdir(m.point, 0o755))
	s.rfs("mount", "--background", "-o", "log="+m.point+"/log", m.point)
	defer s.rfs("umount", m.point)
	if err := s.site.command(s.site.bin+"/rfs", "mount", "--upgrade", m.point); !strings.Contains(fmt.Sprint(err), "hides "+m.point+"/log") {
		s.Errorf("the upgrade is not refused for the log: %v", err)
	}
}

func (s *story) upgradeTo(program string) error {
	c, err := s.a.dial()
	s.check(err)
	defer c.Close()
	secret, err := handover.SecretOf(c)
	s.check(err)
	_, err = handover.Ask(s.Context(), c, handover.Upgrade{Program: program, Secret: secret}, nil)
	return err
}

// The mount runs no program for root without capabilities, as in a container.
func (s *story) refused() {
	c, err := s.a.dial()
	s.check(err)
	defer c.Close()
	_, unproven := handover.Ask(s.Context(), c, handover.Upgrade{Program: s.site.bin + "/rfs"}, nil)
	weak := s.site.command("setpriv", "--bounding-set=-all", "--inh-caps=-all", s.site.bin+"/rfs", "mount", "--upgrade", s.a.point)
	for _, err := range []error{unproven, weak} {
		if !strings.Contains(fmt.Sprint(err), handover.ErrNoSecret.Error()) {
			s.Errorf("the upgrade is not refused for that: %v", err)
		}
	}
	s.hasSessions(strconv.Itoa(s.a.cmd.Process.Pid))
}

// relay stands between a mount and its successor, and kills that after a number of answers.
func relay(answers string, command []string) error {
	n, _ := strconv.Atoi(answers)
	old, err := handover.Conn(3)
	next, theirs, err2 := handover.Pair()
	if err := errors.Join(err, err2); err != nil {
		return err
	}
	cmd := exec.Command(command[0], command[1:]...)
	cmd.ExtraFiles = []*os.File{theirs}
	p, err := startProcess(cmd)
	if err != nil {
		return err
	}
	defer p.kill()
	for _, message := range []any{new(handover.Offer), new(handover.State)}[:n] {
		ctx := context.Background()
		fds, received := handover.Receive(ctx, old, message)
		a, asked := handover.Ask(ctx, next, message, fds)
		if err := errors.Join(received, asked, handover.Send(ctx, old, a, nil)); err != nil {
			return err
		}
	}
	return nil
}
