package exclude

import (
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"rfs/internal/base/testseed"
)

var (
	someNames = []string{"a", "b", "ab", "out", "run7", "x.o", ".o", "r.h5", "A", "a b", "a-", "]", "[a]", `a\b`, "*", "!a", "^", "é", "aé", "\xffa"}
	wildcards = []string{
		"*", "*", "*", "**", "**", "***", "?", "?", "??", "[a-c]", "[!a]", "[^a-b]", "[]a]", "[!]]", "[a-]", "[-a]", `[\]]`, "[[]", "[a^!]", `\a`, `\*`,
		"[[:digit:]]", "[[:alpha:]]", "[![:lower:]]", "[[:punct:][:space:]]", "[[:upper:]7]", "[[:alnum:]-]", "[[:xdigit:]]", "[[:graph:]]",
	}
)

func pick(r *rand.Rand, from ...string) string { return from[r.IntN(len(from))] }

// blur puts wildcards in the place of some parts of a text, so that the pattern has a fair chance to match.
func blur(r *rand.Rand, text string) (pattern string) {
	for rest := strings.Split(text, ""); len(rest) > 0; {
		next, n := rest[0], 1
		if r.IntN(4) == 0 {
			if next = pick(r, wildcards...); next[0] == '*' {
				n = r.IntN(min(len(rest), 4) + 1)
			}
		}
		pattern, rest = pattern+next, rest[n:]
	}
	return pattern
}

// grow makes a tree and returns its paths, those of directories with a slash at their end.
func grow(t *testing.T, r *rand.Rand, top, dir string, widths ...int) (paths []string) {
	for _, i := range r.Perm(len(someNames))[:widths[0]] {
		name := dir + someNames[i]
		if len(widths) > 1 && r.IntN(2) == 0 {
			check(t, os.Mkdir(filepath.Join(top, name), 0o700))
			paths = append(append(paths, name+"/"), grow(t, r, top, name+"/", widths[1:]...)...)
		} else {
			check(t, os.WriteFile(filepath.Join(top, name), nil, 0o600))
			paths = append(paths, name)
		}
	}
	return paths
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// ask returns the lines that a program prints.
func ask(t *testing.T, program string, args ...string) map[string]bool {
	if _, err := exec.LookPath(program); err != nil {
		t.Skipf("%v: `make deps` installs it", err)
	}
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Env, cmd.Stderr = []string{"LC_ALL=C"}, t.Output()
	out, err := cmd.Output()
	check(t, err)
	lines := map[string]bool{}
	for line := range strings.SplitSeq(string(out), "\n") {
		lines[line] = true
	}
	return lines
}

// covers reports whether match holds for a path or for a directory above it.
func covers(path string, match func(names []string, isDir bool) bool) bool {
	names := strings.Split(path, "/")
	for i, name := range names {
		if name != "" && match(names[:i+1], i+1 < len(names)) {
			return true
		}
	}
	return false
}

func TestPathsAsRsync(t *testing.T) {
	r, top, empty := rand.New(rand.NewPCG(testseed.Of(t), 0)), t.TempDir(), t.TempDir()
	paths := grow(t, r, top, "", len(someNames), 5, 4, 3)
	for range testseed.Steps(150, 2000) {
		names := strings.Split(strings.TrimSuffix(pick(r, paths...), "/"), "/")
		pattern := pick(r, "", "", "", "/", "**/", "/**/") + blur(r, strings.Join(names[r.IntN(len(names)):], "/")) + pick(r, "", "", "", "/", "/*", "/**", "/***")
		var l List
		if l.Add(pattern) != nil || strings.Contains(pattern, "//") {
			continue
		}
		t.Run("", func(t *testing.T) {
			t.Parallel() // rsync sleeps for most of its time
			copied := ask(t, "rsync", "-rn8", "--out-format=%n", "--exclude="+pattern, top+"/", empty)
			stored, err := l.Stored()
			exempt := Exempt(stored)
			spares := func(names []string, isDir bool) bool { return exempt.Match([]byte(strings.Join(names, "/")), isDir) }
			for _, path := range paths {
				if covers(path, l.Match) == copied[path] {
					t.Fatalf("--exclude %q: rsync copies %q: %v", pattern, path, copied[path])
				}
				if err == nil && !copied[path] && !covers(path, spares) {
					t.Fatalf("the purge takes %q despite %q", path, pattern)
				}
			}
		})
	}
}

// The names are in ASCII, since for others find's answer depends on the locale and on the version of the C library.
func TestNamesAsFind(t *testing.T) {
	r, top := rand.New(rand.NewPCG(testseed.Of(t), 0)), t.TempDir()
	names := slices.DeleteFunc(grow(t, r, top, "", len(someNames)), func(name string) bool { return strings.Contains(name, "é") || strings.Contains(name, "\xff") })
	patterns, args := make([]string, testseed.Steps(500, 2000)), []string{top, "-true"}
	for i := range patterns {
		patterns[i] = blur(r, pick(r, names...))
		args = append(args, ",", "-name", patterns[i], "-printf", strconv.Itoa(i)+` %P\n`)
	}
	found := ask(t, "find", args...)
	for i, pattern := range patterns {
		sent, err := Portable(pattern)
		if err != nil {
			continue
		}
		g, err := Name(string(sent))
		check(t, err)
		for _, name := range names {
			earlier, err := path.Match(string(sent), name) // as a replica of an earlier release
			if want := found[strconv.Itoa(i)+" "+name]; g.Match([]byte(name)) != want || earlier != want || err != nil {
				t.Errorf("-name %q, sent as %q: find finds %q: %v (%v)", pattern, sent, name, want, err)
			}
		}
	}
}
