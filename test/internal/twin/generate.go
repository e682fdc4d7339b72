package twin

import (
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// A generator writes a script. It only guesses which names exist, so that some steps fail. It writes phrases of several steps, and stays with
// one program for a while: a mount gets delegations and makes packs only if it works alone.
type generator struct {
	*rand.Rand
	steps       []Step
	who         string
	files, dirs []string
	open        map[string][]string // handles, by program
	serial      int
	snapshots   []int
	grouped     bool // the script has borders, which a snapshot of the root leaves out
}

func (g *generator) add(call string, args ...any) { g.addFor(g.who, call, args...) }

func (g *generator) addFor(who, call string, args ...any) {
	s := Step{Who: who, Call: call, Args: make([]string, len(args))}
	for i, a := range args {
		s.Args[i] = fmt.Sprint(a)
	}
	g.steps = append(g.steps, s)
}

func pick[T any](g *generator, from ...T) T { return from[g.IntN(len(from))] }

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }
func (g *generator) anyone() string   { return pick(g, "a", "a", "b", "b", "c", "A", "B") }
func (g *generator) dir() string      { return pick(g, g.dirs...) }
func (g *generator) next() int        { g.serial++; return g.serial }
func octal(n int) string              { return fmt.Sprintf("%#o", n) }

// size returns a length or an offset. Many are near the bounds of a page, a small file or a stripe.
func (g *generator) size() int {
	if g.oneIn(3) {
		return pick(g, 1, 4096, 4096, 64<<10, 128<<10, stripe, 2*stripe) + g.IntN(3) - 1
	}
	return g.IntN(pick(g, 100, 100, 5000, 5000, 200<<10, 3*stripe))
}

func (g *generator) newName(dir, prefix string) string {
	return path.Join(dir, fmt.Sprint(prefix, g.next()))
}

func (g *generator) newFile(dir string) string {
	g.files = append(g.files, g.newName(dir, pick(g, "f", "f", "f", "é")))
	return g.files[len(g.files)-1]
}

func (g *generator) newDir(parent string) string {
	d := g.newName(parent, "d")
	g.add("mkdir", d, "0777")
	g.dirs = append(g.dirs, d)
	return d
}

// file returns a file, often a recent one.
func (g *generator) file() string {
	if len(g.files) == 0 {
		return "none"
	}
	return pick(g, g.files[max(0, len(g.files)-pick(g, 2, 6, 1000)):]...)
}

func (g *generator) fileOrDir() string { return pick(g, g.file(), g.file(), g.dir()) }

// moved records that the path from, with everything below it, was renamed to the path to, or removed if to is empty.
func (g *generator) moved(from, to string) {
	for _, names := range []*[]string{&g.files, &g.dirs} {
		for i, name := range *names {
			if rest, ok := strings.CutPrefix(name, from); ok && (rest == "" || rest[0] == '/') {
				if (*names)[i] = to + rest; to == "" {
					(*names)[i] = ""
				}
			}
		}
		*names = slices.DeleteFunc(*names, func(name string) bool { return name == "" })
	}
}

func generateTurns(g *generator) {
	g.newDir(".")
	g.phrases(600)
}

// generateAway writes a script in which a mount goes silent while it holds open files and a lock.
func generateAway(g *generator) {
	g.newFiles()
	log, input := g.newFile("."), g.newFile(".")
	g.add("put", input, stripe+g.size(), g.next())
	g.add("open", "log", log, "w,creat,append")
	g.add("open", "input", input, "rw")
	g.add("write", "log", g.size(), g.next())
	g.add("lock", "input", "set", "w", 0, 0)
	g.add("fsync", "log")
	g.addFor(judge, "silence", g.who)
	g.add("write", "log", g.size(), g.next())
	g.add("pread", "input", 0, stripe)
	g.addFor("b", "open", "input", input, "rw")
	g.addFor("b", "lock", "input", "set", "w", 0, 0)
	g.phrases(150)
}

func (g *generator) phrases(steps int) {
	for len(g.steps) < steps {
		if g.oneIn(3) {
			g.who = g.anyone()
		}
		pick(g, g.newFiles, g.changeNames, g.changeNames, g.changeNames, g.moveDir, g.changeAttr, g.changeAttr, g.changeAttr, g.look, g.look, g.walk,
			g.rewrite, g.rewrite, g.runAgain, g.useHandle, g.useHandle, g.useHandle, g.share, g.lockFile, g.rare, g.special, g.clones, g.snapshot,
			g.follow, g.logLines, g.objects, g.objects)()
	}
}

// newFiles creates a batch of files, as unpacking an archive does.
func (g *generator) newFiles() {
	dir := g.dir()
	if !g.oneIn(3) {
		dir = g.newDir(dir)
	}
	for range 2 + g.IntN(10) {
		f := g.newFile(dir)
		g.add("put", f, pick(g, g.IntN(5000), g.IntN(5000), g.size()), g.next())
		if g.oneIn(3) {
			g.setAttr(f)
		}
	}
}

// runAgain imitates a job that overwrites the small results of its previous run. Some of the files are read back at
// once, and some turn out large.
func (g *generator) runAgain() {
	dir := path.Dir(g.file())
	for _, f := range g.files {
		if path.Dir(f) != dir || g.oneIn(4) {
			continue
		}
		g.add("put", f, pick(g, g.IntN(5000), g.IntN(5000), g.IntN(400<<10), 0, g.size()), g.next())
		switch g.IntN(8) {
		case 0:
			g.add("get", f)
		case 1:
			g.setAttr(f)
		}
	}
}

// logLines imitates a job that reopens its log or state file for each step. Its mount then keeps the file open.
func (g *generator) logLines() {
	f := g.file()
	for range 3 + g.IntN(6) {
		g.add(pick(g, "append", "append", "append", "put", "put", "putsync"), f, 1+pick(g, g.IntN(100), g.size()), g.next())
		switch g.IntN(10) {
		case 0:
			g.add("truncate", f, pick(g, 0, g.size()))
		case 1:
			g.add("put", g.newFile(path.Dir(f)), g.size(), g.next())
		case 2:
			g.add("get", f)
		}
	}
}

// watched adds a change. Half of the time it also adds a stat before and after, which may come from any mount.
func (g *generator) watched(name string, change func()) {
	if g.oneIn(2) {
		change()
		return
	}
	who := pick(g, g.who, g.who, g.anyone())
	g.addFor(who, "stat", name)
	change()
	g.addFor(who, "stat", name)
}

func (g *generator) changeNames() {
	f := g.file()
	g.watched(pick(g, f, path.Dir(f)), func() {
		switch g.IntN(9) {
		case 0, 1:
			g.add("unlink", f)
			g.moved(f, "")
		case 2:
			g.add("link", f, g.newFile(g.dir()))
		case 3:
			g.add("symlink", path.Base(f), g.newFile(path.Dir(f)))
		case 4, 5:
			g.add("rename", f, g.newFile(pick(g, path.Dir(f), g.dir())), pick(g, 0, unix.RENAME_NOREPLACE))
			g.moved(f, "")
		case 6:
			g.add("rename", f, g.file(), pick(g, 0, 0, unix.RENAME_NOREPLACE, unix.RENAME_EXCHANGE))
		case 7:
			g.add("mknod", g.newName(path.Dir(f), "p"), octal(pick(g, unix.S_IFIFO, unix.S_IFSOCK, unix.S_IFREG)|0o644))
		case 8:
			g.add(pick(g, "rmdir", "unlink"), pick(g, g.dir(), f+"/x", strings.Repeat("n", 256)))
		}
	})
}

// moveDir renames a directory up to three times, each time from a random mount.
func (g *generator) moveDir() {
	d := g.dir()
	if d == "." {
		d = g.newDir(d)
	}
	for range 1 + g.IntN(3) {
		to := g.newName(g.dir(), "d")
		if g.addFor(pick(g, "a", "b", "c"), "rename", d, to, 0); !strings.HasPrefix(to, d+"/") {
			g.moved(d, to)
			d = to
		}
	}
}

func (g *generator) changeAttr() {
	name := g.fileOrDir()
	g.watched(name, func() { g.setAttr(name) })
}

func (g *generator) xattrName() string {
	return pick(g, "user.a", "user.a", "user.b", "trusted.c", "security.d")
}

func (g *generator) setAttr(name string) {
	if name == "." { // the programs need access to their working directory
		return
	}
	switch g.IntN(9) {
	case 0:
		g.add("chmod", name, octal(pick(g, 0o777, 0o777, 0o755, 0o666, 0o640, 0o1777)))
	case 1:
		g.add("chown", name, pick(g, -1, 0, userID), pick(g, 0, userID, otherGroup))
	case 2:
		g.add("utimes", name, pick(g, 0, g.Int64N(backdatedBefore), -g.Int64N(backdatedBefore)))
	case 3:
		g.add("setacl", name, pick(g, "access", "access", "default"), octal(0o70000|g.IntN(0o10000)))
	case 4:
		g.add("removexattr", name, pick(g, g.xattrName(), "system.posix_acl_access"))
	default: // always a new value: ext4, unlike other file systems, keeps the ctime if the value is unchanged
		g.add("setxattr", name, g.xattrName(), 2+g.IntN(400), g.next(), pick(g, 0, 0, 0, unix.XATTR_CREATE, unix.XATTR_REPLACE))
	}
}

// look imitates a program that searches a tree.
func (g *generator) look() {
	dir := path.Dir(g.file())
	g.add("list", dir)
	for _, f := range g.files {
		switch {
		case path.Dir(f) != dir:
		case g.oneIn(8):
			g.add("getxattr", f, g.xattrName())
		case g.oneIn(8):
			g.add("access", f, 1+g.IntN(7))
		default:
			g.add(pick(g, "stat", "stat", "get", "get", "get", "xattrs", "readlink"), f)
		}
	}
}

// walk does what ls -R, chmod -R or rm -r does to a new tree, while other programs use directories that it has not reached.
func (g *generator) walk() {
	if !g.oneIn(3) {
		return
	}
	top, files := g.newDir(g.dir()), make([]string, 14)
	for i := range files {
		files[i] = g.newFile(g.newDir(top))
		g.add("put", files[i], g.IntN(5000), g.next())
	}
	g.who = g.anyone()
	g.add("list", top)
	call := pick(g, "stat", "chmod", "unlink")
	for i, f := range files {
		if g.add("list", path.Dir(f)); call == "chmod" {
			g.add(call, f, "0755")
		} else {
			g.add(call, f)
		}
		if later := pick(g, files[i:]...); g.oneIn(4) {
			g.addFor(g.anyone(), "append", later, g.IntN(5000), g.next())
		} else if g.oneIn(4) {
			g.addFor(g.anyone(), "get", later)
		}
	}
}

func (g *generator) rewrite() {
	f := g.file()
	g.watched(f, func() {
		if g.oneIn(4) {
			g.add("truncate", f, g.size())
		} else {
			g.add(pick(g, "put", "putsync", "append", "append", "overwrite"), f, g.size(), g.next())
		}
	})
	g.addFor(g.anyone(), "get", f)
}

// handle returns one of a program's open handles, possibly a very old one, or opens a new one.
func (g *generator) handle(who string) string {
	if len(g.open[who]) > 0 && !g.oneIn(3) {
		return pick(g, g.open[who]...)
	}
	flags := pick(g, "rw", "rw", "rw", "rw,creat", "rw,trunc", "rw,append", "rw,creat,excl", "rw,sync", "rw,dsync", "rw,direct", "rw,nofollow", "r", "w")
	return g.openFile(who, g.file(), flags)
}

func (g *generator) openFile(who, name, flags string) string {
	h := fmt.Sprint("h", g.IntN(4))
	g.addFor(who, "open", h, name, flags)
	if !slices.Contains(g.open[who], h) {
		g.open[who] = append(g.open[who], h)
	}
	return h
}

func (g *generator) closeFile(who, h string) {
	g.addFor(who, "close", h)
	g.open[who] = slices.DeleteFunc(g.open[who], func(o string) bool { return o == h })
}

func (g *generator) useHandle() {
	h := g.handle(g.who)
	for range 1 + g.IntN(6) {
		g.transfer(g.who, h)
	}
	if g.oneIn(2) {
		g.closeFile(g.who, h)
	}
}

func (g *generator) transfer(who, h string) {
	if g.oneIn(4) {
		g.addFor(who, "fstat", h)
		defer g.addFor(who, "fstat", h)
	}
	const keep, punch, zero = unix.FALLOC_FL_KEEP_SIZE, unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE
	switch g.IntN(21) {
	case 0, 1:
		g.addFor(who, "write", h, g.size(), g.next())
	case 2, 3, 4:
		g.addFor(who, "pwrite", h, g.size(), g.size(), g.next())
	case 5, 6:
		g.addFor(who, "pread", h, g.size(), g.size())
	case 7:
		g.addFor(who, "ftruncate", h, g.size())
		g.addFor(who, "seek", h, g.size())
	case 8:
		g.addFor(who, "fallocate", h, pick(g, 0, keep, punch|keep, zero, zero|keep), g.size(), g.size())
	case 9:
		g.addFor(who, "seek", h, g.size())
	case 10:
		g.addFor(who, "copy", h, g.size(), pick(g, g.open[who]...), g.size(), pick(g, g.size(), 4*stripe))
	case 11:
		g.addFor(who, "load", h, g.size(), g.size())
		g.addFor(who, pick(g, "readinto", "readinto", "writefrom"), h, pick(g, 0, g.size()), g.IntN(100_000), pick(g, g.open[who]...), pick(g, 0, g.size()))
	case 12:
		g.addFor(who, "store", h, g.size(), g.IntN(20000), pick(g, 1, 1, 700), g.next())
	case 13:
		g.addFor(who, pick(g, "fsync", "fdatasync"), h)
	case 14:
		g.addFor(who, "read", h, g.size())
	case 15:
		g.addFor(who, "sendfile", h, g.size(), g.size())
	case 16:
		g.addFor(who, "splice", h, g.size(), g.size(), g.next())
	case 17:
		g.addFor(who, "private", h, g.size(), g.size())
	case 18:
		g.addFor(who, "setfl", h, pick(g, "append", "rw"))
		g.addFor(who, "write", h, g.size(), g.next())
	default:
		g.addFor(who, "fstat", h)
	}
}

// share has two mounts work in one open file.
func (g *generator) share() {
	f, who := g.file(), [2]string{g.anyone(), g.anyone()}
	h := [2]string{g.openFile(who[0], f, "rw,creat"), g.openFile(who[1], f, pick(g, "rw", "rw", "rw,append"))}
	for range 2 + g.IntN(6) {
		i := g.IntN(2)
		for range 1 + g.IntN(3) {
			g.transfer(who[i], h[i])
		}
	}
}

// follow reads a file through the page cache, while the same mount or another changes it.
func (g *generator) follow() {
	f, reader, writer := g.file(), g.who, g.anyone()
	r := g.openFile(reader, f, "r")
	g.addFor(reader, "pread", r, 0, g.size())
	w := g.openFile(writer, f, pick(g, "rw", "rw", "rw,trunc", "rw,append"))
	for range 1 + g.IntN(4) {
		if g.transfer(writer, w); g.oneIn(3) {
			g.addFor(writer, "ftruncate", w, g.size())
		}
		g.addFor(reader, "pread", r, pick(g, 0, g.size()), g.size())
	}
}

// rare adds one of the phrases that are expensive or need their own files.
func (g *generator) rare() {
	switch g.IntN(8) {
	case 0:
		g.kill(g.who)
	case 1:
		h := g.openFile(g.who, g.dir(), "rw,tmpfile")
		g.transfer(g.who, h)
		g.add("flink", h, g.newFile(g.dir()))
	case 2:
		g.privileges()
	case 3:
		g.add("chmod", g.newDir(g.dir()), "02777")
		g.add("open", "x", g.fileOrDir(), pick(g, "path", "r,directory"))
		g.add("close", "x")
		g.add("sync", g.dir())
	case 4: // a short hole at the end
		f, n := g.newFile(g.dir()), g.size()
		g.add("put", f, n, g.next())
		g.add("truncate", f, n+20000)
		who := g.anyone()
		g.addFor(who, "seek", g.openFile(who, f, "r"), n+10000)
	default:
		if from := g.dir(); from != "." {
			g.addFor(strings.ToLower(g.who), pick(g, "cp", "tar", "rsync"), from, g.newName(".", "copy"))
		}
	}
}

func (g *generator) kill(who string) {
	g.addFor(judge, "kill", who)
	delete(g.open, who)
}

// special adds one of the phrases that each test a single guarantee of docs/user/posix.md.
func (g *generator) special() {
	pick(g, g.stream, g.circle, g.deadWaiter, g.accessTimes, g.accessTimes, g.privileges, g.removedWhileOpen, g.largeXattr,
		g.column, func() { g.add("signals", 200) })()
}

// privileges changes a file with set-ID bits or a capability. docs/user/posix.md exempts files that are open elsewhere.
func (g *generator) privileges() {
	f, who := g.newName(g.dir(), "s"), g.anyone()
	g.add("put", f, 100, g.next())
	g.add("chmod", f, octal(pick(g, 0o6777, 0o4777, 0o2777, 0o2666)))
	if g.oneIn(2) {
		g.add("setcap", f)
	}
	switch g.IntN(5) {
	case 0:
		g.addFor(who, "truncate", f, 10)
	case 1:
		g.addFor(who, "chown", f, -1, otherGroup)
	case 2:
		g.addFor(who, "open", "x", f, "w")
		g.addFor(who, "fallocate", "x", 0, 0, 5000)
		g.addFor(who, "close", "x")
	default:
		g.addFor(who, pick(g, "append", "put"), f, 10, g.next())
	}
	g.add("stat", f)
	g.add("xattrs", f)
}

// accessTimes tests atime. It uses a dedicated file, because other mounts may learn of a read a minute late, and an
// open may count as a read (docs/user/posix.md).
func (g *generator) accessTimes() {
	// Use root, so that utimes succeeds. Without it, a clock tick would decide whether the new file counts as read.
	f, root := g.newName(g.dir(), "r"), strings.ToLower(g.who)
	g.addFor(root, "put", f, 1+g.size(), g.next())
	g.addFor(root, "utimes", f, 2+g.Int64N(backdatedBefore-2))
	switch who := g.anyone(); g.IntN(4) {
	case 0:
		g.addFor(who, "open", "x", f, "r,noatime")
		g.addFor(who, "pread", "x", 0, 100)
		g.addFor(who, "close", "x")
	case 1:
		g.addFor(who, "append", f, 10, g.next())
	case 2:
		g.addFor(who, "chmod", f, "0666")
	}
	g.addFor(g.anyone(), "atime", f)
	reader := g.anyone()
	for range 1 + g.IntN(2) {
		g.addFor(reader, "get", f)
		g.addFor(reader, "atime", f)
		g.addFor(root, "append", f, 10, g.next())
	}
}

// removedWhileOpen uses a file and a directory that have no name any more.
func (g *generator) removedWhileOpen() {
	dir, other := g.newName(g.dir(), "gone"), g.anyone()
	g.add("mkdir", dir, "0777")
	g.add("open", "dir", dir, "r,directory")
	g.add("createat", "dir", "f")
	h := g.openFile(g.who, dir+"/f", "rw")
	g.transfer(g.who, h)
	g.addFor(other, "unlink", dir+"/f")
	g.addFor(other, "rmdir", dir)
	g.add("createat", "dir", "g")
	g.add("fchmod", h, "0600")
	g.transfer(g.who, h)
	g.add("fstat", h)
	g.add("close", "dir")
}

func (g *generator) largeXattr() {
	f := g.newName(g.dir(), "x")
	g.add("put", f, 10, g.next())
	g.add("setxattr", f, "user.large", pick(g, maxXattr, maxXattr+1, g.IntN(maxXattr)), g.next(), 0)
	g.addFor(g.anyone(), "getxattr", f, "user.large")
}
