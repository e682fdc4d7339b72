package twin

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// A script of the kind borders runs on three metadata groups. It begins with spread directories, so that many of its
// mkdirs make borders. The judge has one more step:
//
//   - born PATH GROUP spread|plain    makes a directory with rfs mkdir
var borderSteps = map[string]string{"kill": "w", "born": "pns"}

// groups is how many metadata groups a site has from its first such script on.
const groups = 3

func generateBorders(g *generator) {
	g.addFor(judge, "born", "s", 0, "spread")
	g.addFor(judge, "born", "p", 1, "plain")
	g.addFor(judge, "born", "p/s", 2, "spread")
	g.dirs, g.grouped = append(g.dirs, "s", "p", "p/s"), true
	for len(g.steps) < 500 {
		g.borders()
		g.phrases(len(g.steps) + 30)
	}
}

// borders makes directories in a spread one from several mounts. It then renames, replaces and removes them.
func (g *generator) borders() {
	parent := pick(g, "s", "p/s")
	if !slices.Contains(g.dirs, parent) { // it was renamed
		parent = g.dir()
	}
	if g.oneIn(3) {
		g.setAttr(parent)
	}
	var made []string
	for range 3 {
		g.who = g.anyone()
		if made = append(made, g.newDir(parent)); g.oneIn(3) {
			g.add("put", g.newFile(made[len(made)-1]), g.IntN(5000), g.next())
		}
	}
	for range 1 + g.IntN(4) {
		g.who = g.anyone()
		d := pick(g, made...)
		g.watched(pick(g, d, parent), func() {
			switch to := g.newName(pick(g, parent, parent, g.dir()), "d"); g.IntN(4) {
			case 0:
				g.add("rmdir", d)
			case 1:
				g.add("rename", d, pick(g, made...), pick(g, 0, 0, unix.RENAME_EXCHANGE, unix.RENAME_NOREPLACE))
			case 2:
				g.add("rename", d, to, 0)
				g.add("rename", to, d, 0)
			default:
				g.setAttr(d)
			}
		})
		g.addFor(g.anyone(), "list", parent)
	}
}

// born takes the step of that name.
func (r *run) born(s Step) error {
	if !r.site.grouped {
		if err := r.site.command(r.site.bin+"/rfs", "meta", "group", "add", "--count", fmt.Sprint(groups-1)); err != nil {
			return err
		}
		r.site.grouped = true
	}
	dir, err := r.dir(0)
	if err != nil {
		return err
	}
	r.grouped = true
	args := []string{"mkdir", "--group", s.Args[1], path.Join("/", r.name, s.Args[0])}
	if s.Args[2] == "spread" {
		args = append(args, "--spread")
	}
	twin := filepath.Join(r.twinDir(), s.Args[0])
	return cmp.Or(r.site.command(r.site.bin+"/rfs", args...), os.Chmod(filepath.Join(dir, s.Args[0]), 0o777), os.Mkdir(twin, 0), os.Chmod(twin, 0o777))
}

// mayCross reports whether a step may fail with EXDEV, which docs/user/posix.md allows at a border.
func (r *run) mayCross(s Step) bool {
	return r.grouped && (s.Call == "rename" || s.Call == "link" || s.Call == "flink")
}

// takeAtBorder is takeBoth for such a step. The twin skips one that rfs has refused.
func (r *run) takeAtBorder(i int, s Step) error {
	got, err := r.take(s, false)
	if err != nil {
		return err
	}
	if got.Errno == "EXDEV" {
		r.used["exdev"]++
		return r.checkCrossing(i, s)
	}
	want, err := r.take(s, true)
	if err == nil && got.String() != want.String() {
		err = differsAt(s.Call, i, s, "the result is\n\t%v\nand on the twin\n\t%v", got, want)
	}
	return err
}

// checkCrossing fails unless a border lies between the two paths of a step.
func (r *run) checkCrossing(i int, s Step) error {
	if s.Call == "flink" { // the file has no path
		return nil
	}
	from, err1 := r.borderAbove(s.Args[0])
	to, err2 := r.borderAbove(s.Args[1])
	if err := errors.Join(err1, err2); err != nil || from != to {
		return err
	}
	return differsAt("EXDEV", i, s, "the result is EXDEV, and both names are below %s", from)
}

// borderAbove returns the nearest directory above a name that is in another group than its parent, or ".". Each group
// has its own blocks of 2^32 inode numbers.
func (r *run) borderAbove(name string) (string, error) {
	root, err := r.dir(newMount)
	for name = path.Dir(name); name != "." && err == nil; name = path.Dir(name) {
		var own, parent unix.Stat_t
		err = errors.Join(unix.Stat(path.Join(root, name), &own), unix.Stat(path.Join(root, path.Dir(name)), &parent))
		if own.Ino>>32 != parent.Ino>>32 {
			break
		}
	}
	return name, err
}
