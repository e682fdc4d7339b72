package twin

import (
	"errors"
	"maps"
	"slices"
	"strconv"
)

// The judge takes snapshots of the whole file system, and saves the twin's tree at the same moment. The two must stay
// equal for ever. A run ends with a forget of each remaining snapshot, so snapshots are also compared after crashes
// and power cuts. These steps are skipped for a release without snapshots.
//
//   - snapshot NUMBER
//   - revisit NUMBER PROGRAM    compares it on the program's mount
//   - forget NUMBER             compares it on the mount without programs, and removes it
var snapshotSteps = map[string]string{"snapshot": "n", "revisit": "nw", "forget": "n"}

func withSnapshots(steps map[string]string) map[string]string {
	maps.Copy(steps, snapshotSteps)
	return steps
}

func isOfSnapshots(s Step) bool { return s.Who == judge && snapshotSteps[s.Call] != "" }

func (g *generator) snapshot() {
	if g.grouped {
		return
	}
	if len(g.snapshots) == 0 || g.oneIn(2) {
		g.snapshots = append(g.snapshots, g.next())
		g.addFor(judge, "snapshot", g.serial)
		return
	}
	i := g.IntN(len(g.snapshots))
	if g.oneIn(2) {
		g.addFor(judge, "revisit", g.snapshots[i], g.anyone())
		return
	}
	g.addFor(judge, "forget", g.snapshots[i])
	g.snapshots = slices.Delete(g.snapshots, i, i+1)
}

// clones clones files, sometimes while they are open, and then changes them.
func (g *generator) clones() {
	files := []string{g.file(), g.newFile(g.dir())}
	g.add("put", files[1], stripe+g.size(), g.next())
	for from := files[1]; len(files) < 5; from = pick(g, files...) {
		writer := g.anyone()
		h := g.openFile(writer, pick(g, files...), "rw")
		g.transfer(writer, h)
		files = append(files, pick(g, g.newFile(g.dir()), pick(g, files...)))
		g.addClone(pick(g, g.who, g.anyone()), from, files[len(files)-1])
		if g.transfer(writer, h); g.oneIn(2) {
			g.closeFile(writer, h)
		}
		g.addFor(g.anyone(), "get", pick(g, files...))
	}
}

// addClone copies a range that begins in the first stripe. If the source and destination offsets are equal, rfs shares
// a range that is longer than a cell. Otherwise the range must be at least a stripe long.
func (g *generator) addClone(who, from, to string) {
	off := pick(g, 0, 0, g.size()%stripe)
	g.addFor(who, "clone", from, off, to, pick(g, off, off, g.size()), pick(g, 8*stripe, stripe/4+g.size()))
}

// snapshotStep takes one of snapshotSteps. now is the twin's tree, or nil if that is still to be read.
func (r *run) snapshotStep(s Step, now tree) (err error) {
	r.watchdog.Reset(patience)
	switch n := s.num(0); {
	case s.Call == "snapshot" && r.kept[n] == nil && r.site.hasSnapshots:
		if now == nil {
			now, err = r.readTree(r.twinDir())
		}
		if err == nil {
			err = r.snapshotCommand("create", n)
		}
		if err == nil {
			r.kept[n] = now
			r.used["snapshots"]++
			err = r.compareHash(r.last, now)
		}
		return err
	case r.kept[n] == nil:
	case s.Call == "revisit":
		return r.revisit(n, mountOf(s.Args[1]))
	case s.Call == "forget":
		return r.forget(n)
	}
	return nil
}

func (r *run) snapshotName(n int) string { return r.name + "-" + strconv.Itoa(n) }

func (r *run) snapshotCommand(verb string, n int) error {
	if err := r.site.command(r.site.bin+"/rfs", "snapshot", verb, "/", r.snapshotName(n)); err != nil {
		return differs("snapshot "+verb, "%v", err)
	}
	return nil
}

func (r *run) revisit(n, mount int) error {
	dir, err := r.dir(mount, ".snapshots", r.snapshotName(n))
	if err != nil {
		return err
	}
	got, err := r.readTree(dir)
	if err == nil {
		err = got.compare(r.kept[n])
	}
	if err != nil {
		return differs("snapshot", "snapshot %d: %v", n, err)
	}
	return nil
}

func (r *run) forget(n int) error {
	r.watchdog.Reset(patience)
	defer delete(r.kept, n)
	return errors.Join(r.revisit(n, newMount), r.snapshotCommand("rm", n))
}
