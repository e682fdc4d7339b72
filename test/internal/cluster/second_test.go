package cluster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

// secondAged is what a mount of release 0.2 stored beyond what 0.1 could: packs, linked files in them, ACLs, a
// quota and the space of a job.
type secondAged struct {
	t     *testing.T
	files map[string][]byte
	shown string // by look, in that release
}

// storeSecond needs the daemons and the mount of release 0.2 or a later one, whose programs are in folder.
func storeSecond(m *machines, folder string) *secondAged {
	t, rfs := m.t, folder+"/rfs"
	s := &secondAged{t: t, files: map[string][]byte{}}
	mounttest.Check(t, errors.Join(os.MkdirAll(mounted("second/small"), 0o755), os.Mkdir(mounted("second/links"), 0o755)))
	run(t, ".", rfs, "quota", "set", "/second", "--size", "8MiB", "--files", "500")
	run(t, ".", rfs, "job", "create", "aged", "--owner", "12:34", "--size", "1MiB", "--files", "50", "--ttl", "3d")
	s.write("jobs/aged/result", content(30, 200_000))
	for i := range 100 {
		name := fmt.Sprint("second/small/", i)
		s.write(name, content(uint64(100+i), 1+37*i))
		if link := fmt.Sprint("second/links/", i); i%10 == 3 {
			mounttest.Check(t, os.Link(mounted(name), mounted(link)))
			s.files[link] = s.files[name]
		}
	}
	// That release may store wrong values of attributes for files that the metadata service does not know yet.
	m.exchange(folder, "client")
	mounttest.Check(t, unix.Setxattr(mounted("second/small/3"), "user.key", []byte("value"), 0))
	run(t, mounted("second"), "setfacl", "-m", "u:12:rw,g:34:r", "small/4")
	run(t, mounted("second"), "setfacl", "-d", "-m", "u:12:rwx", "links")
	m.exchange(folder, "client")

	packed := 0
	for i := 5; i < 100; i += 10 {
		packed += strings.Count(run(t, ".", rfs, "stat", "--json", fmt.Sprint("/second/small/", i)), `"pack"`)
	}
	if packed == 0 {
		t.Error("the second release has put no file into a pack")
	}
	mounttest.Eventually(t, "the quotas are counted", func() bool { return !strings.Contains(run(t, ".", rfs, "quota", "ls", "--json"), `"counting"`) })
	s.shown = s.look(rfs)
	for _, want := range []string{`user.key="value"`, "user:12:rw-", "default:user:12:rwx", "small/3 2 ", "{/second {183250 103} {8388608 500}}", "{/jobs/aged {200000 "} {
		if !strings.Contains(s.shown, want) {
			t.Errorf("the second release does not show %q:\n%s", want, s.shown)
		}
	}
	return s
}

func (s *secondAged) write(name string, b []byte) {
	mounttest.Check(s.t, os.WriteFile(mounted(name), b, 0o644))
	s.files[name] = b
}

// look describes the files by the mount, and the quotas and spaces by the program rfs.
func (s *secondAged) look(rfs string) string {
	out := run(s.t, mounted(""), "sh", "-ec", `find second jobs/aged -printf '%p %n %i %s %m %U:%G %T@\n' | sort
		getfattr -d second/small/3 second/links/3; getfacl -n second/small/4 second/links`)
	type amount struct{ Bytes, Files int64 }
	for _, listing := range []string{"quota", "job"} {
		var all []struct {
			Path        string
			Used, Limit amount
		}
		mounttest.Check(s.t, json.Unmarshal([]byte(run(s.t, ".", rfs, listing, "ls", "--json")), &all))
		for _, account := range all {
			if !strings.Contains(account.Path, "/stories") {
				out += fmt.Sprintln(account)
			}
		}
	}
	return out
}

// check compares all with what release 0.2 showed.
func (s *secondAged) check() {
	s.t.Helper()
	for name, want := range s.files {
		if b, err := os.ReadFile(mounted(name)); err != nil || !bytes.Equal(b, want) {
			s.t.Errorf("%s: %d bytes, %v; not the %d that were stored", name, len(b), err, len(want))
		}
	}
	if now := s.look("rfs"); now != s.shown {
		s.t.Errorf("today's programs show\n%s\nand those of the second release showed\n%s", now, s.shown)
	}
}

// useUp changes the files, meets the limits, and removes all.
func (s *secondAged) useUp() {
	t := s.t
	f, err := os.OpenFile(mounted("second/links/13"), os.O_WRONLY|os.O_APPEND, 0)
	mounttest.Check(t, err)
	_, err = f.WriteString("more")
	mounttest.Check(t, errors.Join(err, f.Sync(), f.Close()))
	mounttest.Check(t, verify("second/small/13", append(s.files["second/small/13"], "more"...), nil))
	mounttest.Check(t, verify("second/small/14", s.files["second/small/14"], nil))
	for _, name := range []string{"second/small/14", "jobs/aged/result"} {
		if err := os.Truncate(mounted(name), 1<<30); !errors.Is(err, syscall.EDQUOT) {
			t.Errorf("%s grows beyond its quota: %v", name, err)
		}
	}
	run(t, ".", "rfs", "job", "end", "aged")
	run(t, ".", "rfs", "quota", "remove", "/second")
	mounttest.Check(t, os.RemoveAll(mounted("second")))
}
