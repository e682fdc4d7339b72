package twin

import (
	"bytes"
	"fmt"
	"path"
	"slices"
	"strings"
)

// generateCrash has a task work in a directory of its own, and in one that another mount uses, until it or its mount dies.
func generateCrash(g *generator) {
	shared := g.newDir(".")
	for range 8 {
		f := g.newFile(g.dir())
		g.add("put", f, g.size(), g.next())
		g.add("utimes", f, g.Int64N(backdatedBefore))
	}
	g.addFor(judge, "settle")
	g.addFor("b", "put", g.newFile(shared), 100, g.next())
	g.addFor("b", "list", shared)
	g.addFor(judge, "settle")
	own := g.newDir(".")
	if g.oneIn(2) {
		g.results(own, shared)
	}
	for range 5 + g.IntN(25) {
		if g.work(own, shared); g.oneIn(12) {
			g.snapshot()
		}
	}
	within := g.oneIn(2)
	if within {
		g.addDeath("a")
	}
	switch g.IntN(3) {
	case 0:
		g.add("put", g.newFile(own), g.IntN(5000), g.next())
		g.add("mkdir", g.newName(shared, "done"), "0777")
	case 1:
		g.add("open", "h", g.files[0], "w")
		g.add("pwrite", "h", 0, 2*stripe, g.next())
	}
	if !within {
		g.addFor(judge, "crash", "a", 1000*pick(g, 0, 0, 0, 2, 20, 100))
		return
	}
	for range 10 {
		g.add("append", g.file(), 1+g.size(), g.next())
		g.work(own, shared)
	}
}

// results creates small files, and then makes a change that forces the client to report them to the metadata service.
// Later steps may overwrite them.
func (g *generator) results(own, shared string) {
	for range 12 {
		g.add("put", g.newFile(own), g.IntN(5000), g.next())
	}
	g.add("mkdir", g.newName(shared, "d"), "0777")
}

// work adds a step of the task.
func (g *generator) work(own, shared string) {
	switch f := g.file(); g.IntN(24) {
	case 21, 22, 23:
		g.logLines()
	case 19, 20:
		source, to := g.newFile(own), pick(g, f, g.newFile(pick(g, own, shared)))
		g.add("put", source, stripe+g.size(), g.next())
		g.addClone(g.who, source, to)
		g.add("overwrite", pick(g, source, to), 1+g.size(), g.next())
	case 0:
		g.add("unlink", f)
		g.moved(f, "")
	case 1:
		g.add("rename", f, g.newFile(pick(g, path.Dir(f), shared)), 0)
		g.moved(f, "")
	case 2:
		g.add("mkdir", g.newName(pick(g, own, shared), "d"), "0777")
	case 3:
		g.add("link", f, g.newFile(own))
	case 4:
		g.add(pick(g, "append", "overwrite"), f, 1+g.size(), g.next())
	case 5:
		g.add("setxattr", f, "user.a", 20, g.next(), 0)
	case 6:
		g.add("putsync", g.newFile(own), g.size(), g.next())
	case 7, 8, 9, 10, 11:
		f = pick(g, append([]string{f}, g.files[len(g.files)/3:]...)...)
		if g.add("put", f, pick(g, g.IntN(5000), g.IntN(5000), g.size()), g.next()); g.oneIn(3) {
			g.add("get", f)
		}
	default:
		g.add("put", g.newFile(own), g.size(), g.next())
	}
}

// A moment is the twin's result of a step, and its tree after that.
type moment struct {
	step   Step
	tree   tree
	result result
}

// untilCrash runs the steps in turn until a program or its mount dies. The tree must then equal the twin's tree after
// some step that had begun, and must include the last step that was made durable. If the mount survives, it must not
// lose any step that has returned.
func (r *run) untilCrash(steps []Step) error {
	moments, err := r.rehearse(append([]Step{{Who: judge, Call: "settle"}}, steps...))
	if err != nil {
		return err
	}
	var d *death
	var durable, returned int
	for i, m := range moments {
		var got result
		switch s := m.step; {
		case s.Call == "settle":
			err = r.settle()
		case isOfSnapshots(s):
			err = r.snapshotStep(s, m.tree)
		case s.Who == judge:
			d, err = r.doom(s)
		default:
			got, err = r.take(s, false)
		}
		if err != nil {
			return err
		}
		if got.String() != m.result.String() {
			if !d.hasBegun() {
				return differs(m.step.Call, "%v: %v, and on the twin %v", m.step, got, m.result)
			}
			r.used["death_in_"+m.step.Call]++
			moments = moments[:i+1]
			break
		}
		if returned = i; m.step.Call == "settle" || m.step.Call == "snapshot" && r.site.hasSnapshots || m.step.Call == "putsync" && got.Errno == "" {
			durable = i
		}
	}
	if d == nil {
		return r.compareTrees()
	}
	if <-d.done; !d.ofMount {
		durable = returned
	}
	return r.compareWithPrefixes(moments[durable:])
}

// rehearse runs all steps on the twin first, so that they can then run on the mount as fast as a real program's would.
func (r *run) rehearse(steps []Step) (moments []moment, err error) {
	for _, s := range steps {
		m := moment{step: s}
		if s.Who != judge {
			if m.result, err = r.take(s, true); err != nil {
				return nil, err
			}
		}
		if m.tree, err = r.readTree(r.twinDir()); err != nil {
			return nil, err
		}
		moments = append(moments, m)
	}
	return moments, nil
}

// settle syncs the whole tree, on the mount of the last step.
func (r *run) settle() error {
	dir, err := r.dir(r.last)
	if err != nil {
		return err
	}
	return r.site.command("find", dir, "-type", "f,d", "-exec", "sync", "{}", "+")
}

func (r *run) compareWithPrefixes(moments []moment) error {
	r.killPrograms()
	got, err := r.lastTree()
	if err != nil {
		return err
	}
	nearest := moments[0]
	for i, m := range moments {
		if len(got.differences(m.tree)) == 0 || i > 0 && isPartOf(got, moments[i-1].tree, m) {
			return nil
		}
		if len(got.differences(m.tree)) <= len(got.differences(nearest.tree)) {
			nearest = m
		}
	}
	return differs("prefix", "the tree is not the twin's after any step; it is nearest to that after %q: %v", nearest.step, got.compare(nearest.tree))
}

// isPartOf reports whether got can be the result of a step that was interrupted before it closed its file. Such a tree
// lies between the trees before and after the step.
func isPartOf(got, before tree, after moment) bool {
	switch after.step.Call {
	case "put", "putsync", "append", "overwrite", "pwrite", "clone":
	case "open":
		return hasNewMtime(got, after.tree, after.step.Args[1])
	default:
		return false
	}
	changed := before.differences(after.tree)
	for _, name := range got.differences(after.tree) {
		was := before[name]
		if after.step.Call == "put" && !bytes.Equal(got[name].bytes, was.bytes) { // it truncates first
			was.bytes = nil
		}
		if !slices.Contains(changed, name) || got[name].attrs == "" || !isBetween(got[name], was, after.tree[name], after.step.Call == "append") {
			return false
		}
	}
	return true
}

// hasNewMtime reports whether two trees differ only in the mtime of one file. Every file that a dead client had open
// for writing gets a new mtime (docs/user/crashes.md).
func hasNewMtime(got, want tree, file string) bool {
	for _, name := range got.differences(want) {
		g, w := got[name], want[name]
		old := fmt.Sprint(" mtime ", w.stat.Mtim.Nano())
		if w.stat.Ino != want[file].stat.Ino || g.attrs != strings.Replace(w.attrs, old, "", 1) || !bytes.Equal(g.bytes, w.bytes) {
			return false
		}
	}
	return true
}

// isBetween reports whether each byte of a file has either its old or its new value. The stripes of one write land in
// any order, so the file may also have holes beyond its old end, unless the write was an append. If the bytes have
// changed, the mtime must be new.
func isBetween(got, was, will entry, appended bool) bool {
	if len(got.bytes) > max(len(was.bytes), len(will.bytes)) || len(got.bytes) < min(len(was.bytes), len(will.bytes)) {
		return false
	}
	for i, b := range got.bytes {
		isOld, isNew := i < len(was.bytes) && b == was.bytes[i], i < len(will.bytes) && b == will.bytes[i]
		if isHole := b == 0 && i >= len(was.bytes) && !appended; !isOld && !isNew && !isHole {
			return false
		}
	}
	return bytes.Equal(got.bytes, was.bytes) || got.stat.Mtim.Nano() >= backdatedBefore
}
