package twin

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// Programs that run concurrently have no order that the twin could reproduce. So they write data that can be verified
// on its own:
//
//	log, tail        a file of records, which each say what bytes they have
//	publish, fetch   a file of one record, which is replaced by rename and has its head as an attribute; s3publish and s3fetch use it as an object
//	paint, view      a file whose bytes each say their offset, and who wrote them
//	merge            a mapped file, into whose parts the programs read their inputs (buffers.go); mergealone has one for each
//	count            a number that grows under a lock
//	claim            a file that only one program can make, also by s3create
//	crowd            a directory in which all make and remove many files (crowd.go)

// canvas is the size of a file for paint.
const canvas = 3 * stripe

func generateTogether(g *generator) {
	name := func() string { return path.Join(pick(g, ".", "x", "y", "x/y"), pick(g, "x", "y", "z")) }
	dies := g.IntN(800) // in half of the scripts
	for i := range 400 {
		if i == dies {
			g.addDeath("c")
			for range 10 {
				g.addFor("a", "log", "log", g.IntN(100), g.next())
				g.addFor("c", "log", "log", g.IntN(pick(g, 100, 70000)), g.next())
				g.addFor("b", "tail", "log")
			}
		}
		if i%200 == 0 {
			for _, who := range []string{"a", "b", "c"} {
				for seed, first := g.next(), 0; first < crowdFiles; first += crowdStep {
					g.addFor(who, "crowd", "crowd", seed, first)
				}
			}
		}
		g.who = pick(g, "a", "b", "c")
		switch g.IntN(15) {
		case 0:
			g.add("log", "log", g.IntN(pick(g, 100, 100, 70000)), g.next())
		case 1:
			g.add("tail", "log")
		case 2:
			g.add(pick(g, "publish", "s3publish"), "result", g.size(), g.next())
		case 3:
			g.add(pick(g, "fetch", "fetch", "s3fetch"), "result")
		case 4:
			g.add("paint", "canvas", pick(g, "write", "write", "map"), g.size()%canvas, g.size()%(200<<10), 1+g.IntN(7))
		case 5:
			g.add("view", "canvas", g.size()%canvas, g.size())
		case 6:
			how := pick(g, "flock", "fcntl")
			g.add("count", how, how)
		case 7:
			g.add("mkdir", name(), "0777")
		case 8:
			g.add("rename", name(), name(), 0)
		case 9:
			g.add(pick(g, "rmdir", "unlink"), name())
		case 10:
			g.add(pick(g, "put", "append"), name(), g.IntN(5000), g.next())
		case 11:
			g.add(pick(g, "stat", "list", "xattrs"), name())
			g.add(pick(g, "chmod", "truncate"), name(), "0777")
			g.add("link", name(), name())
		case 12:
			if claim := fmt.Sprint("claim", i/50); g.oneIn(2) {
				g.add("claim", claim)
			} else {
				g.add("s3create", claim, g.IntN(5000), g.next())
			}
		case 13:
			g.add("s3put", name(), pick(g, g.IntN(5000), g.size()), g.next())
			g.add(pick(g, "s3delete", "s3head"), name())
			g.add("s3list", pick(g, "x", "y/"), pick(g, "/", "none"), 2)
		case 14:
			g.addMerge()
		}
	}
}

// possibleErrors lists the errors that each call can return on a local file system while other programs change names.
var possibleErrors = map[string]string{
	"mkdir": "ENOENT ENOTDIR EEXIST", "rmdir": "ENOENT ENOTDIR ENOTEMPTY", "unlink": "ENOENT ENOTDIR EISDIR", "link": "ENOENT ENOTDIR EEXIST EPERM",
	"rename": "ENOENT ENOTDIR EISDIR ENOTEMPTY EINVAL", "put": "ENOENT ENOTDIR EISDIR", "append": "ENOENT ENOTDIR EISDIR",
	"truncate": "ENOENT ENOTDIR EISDIR", "stat": "ENOENT ENOTDIR", "chmod": "ENOENT ENOTDIR", "xattrs": "ENOENT ENOTDIR",
	"claim": "EEXIST", "s3create": "412", "s3put": "409", "s3head": "404",
	"list": "ENOENT ENOTDIR ESTALE", // docs/user/posix.md: an open directory that another client removed
}

// An outcome is what became of a step.
type outcome struct {
	result
	unsure bool // a death may have prevented the step
}

func (r *run) together(steps []Step) error {
	steps = slices.DeleteFunc(slices.Clone(steps), func(s Step) bool {
		return isOfS3(s) && !r.site.hasS3 || s.Call == "mergealone" && r.site.Upgrades // an upgrade may drop pages
	})
	if err := r.prepareTogether(steps); err != nil {
		return err
	}
	var running sync.WaitGroup
	outcomes := make([]outcome, len(steps))
	for at, p := range r.programs {
		running.Go(func() { r.takeOwn(at.who, p, steps, outcomes) })
	}
	running.Wait()
	var found []error
	failed := map[string]bool{}
	for i, s := range steps {
		if e := outcomes[i].Errno; e != "" && !slices.Contains(strings.Fields(possibleErrors[s.Call]), e) && !failed[s.Call] {
			failed[s.Call], found = true, append(found, differs(s.Call, "step %d, %v: %s", i+1, s, e))
		}
	}
	t, err := r.lastTree()
	if err == nil {
		err = errors.Join(checkSums(t, steps, outcomes), checkCrowds(t, steps, outcomes))
	}
	return errors.Join(append(found, err)...)
}

// takeOwn takes the steps of one program, and notes their outcomes.
func (r *run) takeOwn(who string, p *program, steps []Step, outcomes []outcome) {
	var d *death
	for i, s := range steps {
		var err error
		if s.program() != who || tools[s.Call] != "" {
			continue
		}
		switch r.watchdog.Reset(patience); {
		case isOfS3(s):
			outcomes[i].result, err = r.send(s)
		case s.Who != judge:
			outcomes[i].result = p.take(s)
		default:
			d, err = r.doom(s)
		}
		if err != nil {
			outcomes[i].Errno = err.Error()
		}
		if d.hasBegun() && !isOfS3(s) {
			outcomes[i] = outcome{unsure: true}
		}
	}
	if d != nil {
		<-d.done
	}
}

// prepareTogether makes the files that the steps expect, and starts the programs.
func (r *run) prepareTogether(steps []Step) error {
	dir, err := r.dir(0)
	if err != nil {
		return err
	}
	first := map[string][]byte{}
	for _, s := range steps {
		if _, err := r.program(programKey{who: s.program()}); err != nil {
			return err
		}
		if isOfS3(s) {
			if _, err := r.client(s.Who); err != nil {
				return err
			}
		}
		switch s.Call {
		case "log", "tail", "publish", "fetch", "s3publish", "s3fetch", "count":
			first[s.Args[0]] = nil
		case "crowd":
			if err := os.MkdirAll(filepath.Join(dir, s.Args[0]), 0o777); err != nil {
				return err
			}
		case "paint", "view", "merge", "mergealone":
			if first[s.Args[0]] == nil {
				first[s.Args[0]] = painted(0, canvas, 0)
			}
		}
	}
	for name, b := range first {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), b, 0o666))
	}
	return err
}

// checkSums checks that each record is in its log once, that no count was lost, and that one claim of each file has succeeded.
func checkSums(t tree, steps []Step, outcomes []outcome) error {
	sure, unsure := map[[2]string][]Step{}, map[[2]string][]Step{} // by call and file
	files := map[[2]string]bool{}
	for i, s := range steps {
		if s.Call == "s3create" {
			s.Call = "claim"
		}
		if s.Call != "log" && s.Call != "count" && s.Call != "claim" {
			continue
		}
		key := [2]string{s.Call, s.Args[0]}
		if files[key] = true; outcomes[i].unsure {
			unsure[key] = append(unsure[key], s)
		} else if outcomes[i].Errno == "" {
			sure[key] = append(sure[key], s)
		}
	}
	for key := range files {
		call, name, done := key[0], key[1], sure[key]
		least, most := len(done), len(done)+min(1, len(unsure[key]))
		switch got, _ := binary.Uvarint(t[name].bytes); {
		case call == "log":
			if err := checkLog(t[name].bytes, done, unsure[key]); err != nil {
				return differs(call, "%s: %v", name, err)
			}
		case call == "count" && (int(got) < least || int(got) > most):
			return differs(call, "%s has counted to %d, want %d", name, got, least)
		case call == "claim" && (least > 1 || most < 1):
			return differs(call, "%d programs have made %s", least, name)
		}
	}
	return nil
}

// checkLog checks that a log has the records of the sure steps, and perhaps that of the first unsure one.
func checkLog(log []byte, sure, unsure []Step) error {
	got, rest, err := records(log)
	if len(unsure) > 0 && slices.Contains(got, unsure[0].num(2)) {
		sure = append(slices.Clip(sure), unsure[0])
	}
	var want []int
	for _, s := range sure {
		want = append(want, s.num(2))
	}
	slices.Sort(got)
	if slices.Sort(want); err != nil || rest > 0 || !slices.Equal(got, want) {
		return errors.Join(err, fmt.Errorf("it has the records %v and %d more bytes, want %v", got, rest, want))
	}
	return nil
}

const headFormat, headSize = "%08d %08d\n", 18

func record(n, seed int) []byte {
	return append(fmt.Appendf(nil, headFormat, n, seed), data(n, seed)...)
}

// records returns the seeds of the complete records in b, and the length of a valid but incomplete record at its end.
func records(b []byte) (seeds []int, rest int, err error) {
	for off := 0; off < len(b); {
		var n, seed int
		head := b[off:min(off+headSize, len(b))]
		if len(head) < headSize && !slices.Contains(head, 0) {
			return seeds, len(head), nil
		}
		if _, err := fmt.Sscanf(string(head), headFormat, &n, &seed); err != nil || n < 0 {
			return seeds, 0, fmt.Errorf("at %d of %d bytes is %q, which nobody wrote", off, len(b), head)
		}
		want := record(n, seed)
		got := b[off:min(off+len(want), len(b))]
		if !bytes.HasPrefix(want, got) {
			return seeds, 0, fmt.Errorf("record %d at %d has %s, which nobody wrote", seed, off, describe(got))
		}
		if len(got) < len(want) {
			return seeds, len(got), nil
		}
		seeds, off = append(seeds, seed), off+len(want)
	}
	return seeds, 0, nil
}

func (c *caller) log() error {
	return withFile(c.Args[0], unix.O_WRONLY|unix.O_APPEND, func(fd int) error { return writeAll(fd, record(c.num(1), c.num(2))) })
}

// tail reads a log several times, so that it meets appends that are under way.
func (c *caller) tail() error {
	for range 5 {
		b, err := os.ReadFile(c.Args[0])
		if err == nil {
			_, _, err = records(b)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *caller) publish() error {
	tmp, b := c.Args[0]+"."+c.Args[2], record(c.num(1), c.num(2))
	if err := errors.Join(os.WriteFile(tmp, b, 0o666), unix.Setxattr(tmp, "user.head", b[:headSize], 0)); err != nil {
		return err
	}
	return unix.Rename(tmp, c.Args[0])
}

func (c *caller) fetch() error {
	return withFile(c.Args[0], unix.O_RDONLY, func(fd int) error {
		b, head := make([]byte, 8*stripe), make([]byte, headSize)
		n, err := c.readAt(fd, b, 0)
		if err != nil {
			return err
		}
		if _, err := unix.Fgetxattr(fd, "user.head", head); n == 0 && errors.Is(err, unix.ENODATA) {
			return nil // nobody has published yet
		} else if errors.Is(err, unix.ENODATA) {
			head = nil // published by a gateway, so the ETag attribute must be there instead
			if _, err := unix.Fgetxattr(fd, gatewayXattrs+"etag", nil); err != nil {
				return err
			}
		} else if err != nil {
			return err
		}
		if !isOneRecord(b[:n]) || !bytes.HasPrefix(b, head) {
			return fmt.Errorf("the file has %s and the attribute %q", describe(b[:n]), head)
		}
		return nil
	})
}

func isOneRecord(b []byte) bool {
	seeds, rest, err := records(b)
	return err == nil && len(seeds) == 1 && rest == 0
}

// painted returns the bytes of a canvas from off on, in a colour from 0 to 7.
func painted(off, n, colour int) []byte {
	b := make([]byte, max(0, min(n, canvas-off)))
	for i := range b {
		b[i] = 0x80 | byte(uint32(off+i)*2654435761>>28)<<3 | byte(colour)
	}
	return b
}

func (c *caller) paint() error {
	off := c.num(2)
	b := painted(off, c.num(3), c.num(4))
	return withFile(c.Args[0], unix.O_RDWR, func(fd int) error {
		if c.Args[1] != "map" {
			_, err := c.writeAt(fd, b, int64(off))
			return err
		}
		m, err := unix.Mmap(fd, 0, canvas, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		if err != nil {
			return err
		}
		copy(m[min(off, canvas):], b)
		return errors.Join(unix.Msync(m, unix.MS_SYNC), unix.Munmap(m))
	})
}

func (c *caller) view() error {
	want := painted(c.num(1), c.num(2), 0)
	return withFile(c.Args[0], unix.O_RDONLY, func(fd int) error {
		b := make([]byte, len(want))
		if _, err := c.readAt(fd, b, int64(c.num(1))); err != nil {
			return err
		}
		for i := range b {
			if b[i]&^7 != want[i] {
				return fmt.Errorf("byte %d is %#x, which nobody wrote", c.num(1)+i, b[i])
			}
		}
		return nil
	})
}

func (c *caller) count() error {
	return withFile(c.Args[0], unix.O_RDWR, func(fd int) (err error) {
		if c.Args[1] == "flock" {
			err = unix.Flock(fd, unix.LOCK_EX)
		} else {
			err = unix.FcntlFlock(uintptr(fd), unix.F_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK})
		}
		if errors.Is(err, unix.EINTR) { // the Go runtime sends signals
			return c.count()
		}
		b := make([]byte, binary.MaxVarintLen64)
		if err == nil {
			_, err = c.readAt(fd, b, 0)
		}
		if err == nil {
			n, _ := binary.Uvarint(b)
			_, err = c.writeAt(fd, binary.AppendUvarint(nil, n+1), 0)
		}
		return err
	})
}

func (c *caller) claim() error {
	return withFile(c.Args[0], unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL, func(int) error { return nil })
}
