package twin

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
)

// The first two mounts of each run have a disk cache, which survives their restarts. Scripts of the kind "cache" read
// the same files repeatedly, change them from all mounts, and contain these steps for the judge:
//
//	restart PROGRAM           ends its mount; the next step there starts another, with the same cache
//	spoil PROGRAM HOW SEED    damages the files of its mount's cache: flip, cut, swap or remove
//	warm PROGRAM, drop PROGRAM     run rfs cache on its mount

var cacheSteps = map[string]string{"kill": "w", "restart": "w", "spoil": "wsn", "warm": "w", "drop": "w"}

// cachingMounts is how many of the mounts have a cache.
const cachingMounts = 2

func (r *run) cacheDir(mount int) string { return r.site.path(fmt.Sprint("caches/", mount)) }

// mountOptions returns the mount options for the disk cache, or "" if the mount has none. The first mount's cache is
// small enough to fill up.
func (r *run) mountOptions(mount int) (string, error) {
	if mount >= cachingMounts || !r.site.hasCache {
		return "", nil
	}
	return fmt.Sprintf(",cache_dir=%s,cache_size=%dM", r.cacheDir(mount), 16<<(4*mount)), os.MkdirAll(r.cacheDir(mount), 0o755)
}

func generateCache(g *generator) {
	dir := g.newDir(".")
	for range 8 {
		g.addFor(pick(g, "a", "b", "c"), "put", g.newFile(dir), pick(g, g.IntN(5000), g.size(), 128<<10+g.IntN(5*stripe)), g.next())
	}
	for len(g.steps) < 200 {
		g.who = pick(g, "a", "a", "b", "A")
		pick(g, g.epoch, g.epoch, g.changeInPlace, g.changeInPlace, g.changeInPlace, g.readBesideWriter, g.readBesideWriter, g.cloneAgain, g.troubleCache, g.troubleCache,
			g.snapshot, g.runAgain, g.objects)()
	}
}

func (g *generator) epoch() {
	for _, f := range g.files[max(0, len(g.files)-8):] {
		g.add("get", f)
	}
}

// changeInPlace changes a file between two reads. It keeps the file's size, and often its mtime too.
func (g *generator) changeInPlace() {
	f, writer, size, mtime := g.file(), pick(g, "a", "b", "c"), 1+g.size(), 2+g.Int64N(backdatedBefore-2)
	for _, call := range []string{"put", pick(g, "put", "overwrite")} {
		if g.addFor(writer, call, f, size, g.next()); !g.oneIn(4) {
			g.addFor(writer, "utimes", f, mtime)
		}
		g.add("get", f)
		g.add("get", f)
	}
}

// readBesideWriter reads through one handle by pread, mmap and sendfile, while a writer opens, changes and closes the
// file.
func (g *generator) readBesideWriter() {
	f, writer := g.file(), g.anyone()
	read := func() {
		g.add(pick(g, "pread", "pread", "load", "sendfile"), "in", pick(g, 0, g.size()), pick(g, g.size(), 4*stripe))
	}
	g.add("open", "in", f, pick(g, "r", "r", "r,direct"))
	read()
	read()
	h := g.openFile(writer, f, "rw")
	for range 1 + g.IntN(3) {
		g.transfer(writer, h)
		read()
	}
	g.closeFile(writer, h)
	read()
	g.add("close", "in")
	g.add("get", f)
}

// cloneAgain clones a file, and does so again after the clone has gone and the file has changed.
func (g *generator) cloneAgain() {
	f, size, writer := g.newFile("."), stripe+g.size(), pick(g, "a", "b", "c")
	for range 2 {
		clone := g.newName(".", "clone")
		g.addFor(writer, "overwrite", f, size, g.next())
		g.addFor(writer, "clone", f, 0, clone, 0, size)
		g.add("get", clone)
		g.add("get", clone)
		g.addFor(writer, "unlink", clone)
	}
}

func (g *generator) troubleCache() {
	who := strings.ToLower(g.who)
	switch g.IntN(6) {
	case 0:
		g.addFor(judge, pick(g, "warm", "warm", "drop"), who)
	case 1, 2, 3:
		if g.addFor(judge, "spoil", who, pick(g, "flip", "flip", "cut", "swap", "remove"), g.next()); !g.oneIn(3) {
			break
		}
		fallthrough
	default:
		g.addFor(judge, "restart", who)
		delete(g.open, who)
		delete(g.open, strings.ToUpper(who))
	}
	g.epoch()
}

func (t *turns) cacheStep(s Step) error {
	who := strings.ToLower(s.Args[0])
	mount := mountOf(who)
	switch {
	case s.Call == "restart":
		for _, who := range []string{who, strings.ToUpper(who)} {
			t.killProgram(programKey{who, false})
			t.killProgram(programKey{who, true})
		}
		t.unmount(mount)
		return nil
	case mount >= cachingMounts || !t.site.hasCache:
		return nil
	case s.Call == "spoil":
		return spoil(t.cacheDir(mount), s.Args[1], rand.New(rand.NewPCG(uint64(s.num(2)), 0)))
	}
	dir, err := t.dir(mount)
	if err != nil {
		return err
	}
	// The command fails for files that are being written, and if the cache was removed.
	if t.site.command(t.site.bin+"/rfs", "cache", s.Call, dir) == nil {
		t.used["cache_"+s.Call]++
	}
	return nil
}

// spoil damages the files of a cache, which its mount may be changing.
func spoil(dir, how string, r *rand.Rand) error {
	paths, err := filepath.Glob(dir + "/*/*")
	for i := 0; i < len(paths) && err == nil; i++ {
		if how == "remove" {
			err = os.Remove(paths[i])
		} else if r.IntN(3) > 0 {
			err = spoilFile(paths[i], how, r)
		}
		if errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
	}
	return err
}

func spoilFile(path, how string, r *rand.Rand) error {
	b, err := os.ReadFile(path)
	if err != nil || len(b) == 0 {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	switch how {
	case "cut":
		return f.Truncate(r.Int64N(int64(len(b))))
	case "swap": // whole blocks land in wrong places
		at := r.IntN(len(b)) &^ 4095
		b = append(b[at:], b[:at]...)
	default:
		for range 1 + len(b)>>17 {
			b[r.IntN(len(b))] ^= 1 << r.IntN(8)
		}
	}
	_, err = f.WriteAt(b, 0)
	return err
}
