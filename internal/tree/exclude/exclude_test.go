package exclude

import (
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestPatterns(t *testing.T) {
	for pattern, paths := range map[string]string{ // a path with ! must not match; one with a slash at its end is a directory
		"*.o":             "x.o a/b/x.o .o x.o/ !x.oo !x.o/y",
		"tmp/":            "tmp/ a/tmp/ !tmp",
		"/build":          "build build/ !a/build",
		"./build":         "build !a/build",
		"out/*.log":       "out/x.log a/out/x.log !about/x.log !out/a/x.log",
		"a/**/b":          "!a/b a/x/y/b z/a/a/b/b !a/b/c",
		"/a/**":           "a/x a/x/y !a/",
		"a/***":           "a/ !a",
		"- [!a-c]?":       "dx !ax !d",
		"/out/**.h5":      "out/r.h5 out/a/r.h5 !x/out/r.h5",
		"**/b":            "b a/b !ab",
		"run[[:digit:]]*": "run7 !run !runx",
		"a//b":            "a/b",
		`a\b`:             `a\b !ab`,
		`a\b*`:            `!a\b ab`,
		"??":              "é !aé",
		"\xff*":           "\xffx !x",
	} {
		var l List
		if err := l.Add(pattern); err != nil {
			t.Fatal(err)
		}
		for path := range strings.FieldsSeq(paths) {
			rest, not := strings.CutPrefix(path, "!")
			if rest, isDir := strings.CutSuffix(rest, "/"); l.Match(strings.Split(rest, "/"), isDir) == not {
				t.Errorf("%q does not hold for %q", pattern, path)
			}
		}
	}
	for _, bad := range []string{"", "/", "[a", `*a\`, "+ keep", "!", ".", "../a", "a/./b", "[z-a]", "[[:number:]]", "[^/]*"} {
		if new(List).Add(bad) == nil {
			t.Errorf("%q is taken", bad)
		}
	}
}

func TestAFileAsAnEditorSavesIt(t *testing.T) {
	name := filepath.Join(t.TempDir(), "list")
	if err := os.WriteFile(name, []byte("\xef\xbb\xbf*.o\r\n# [\r\n\r\n[\r\na\r\ufeffcore"), 0o600); err != nil {
		t.Fatal(err)
	}
	var l List
	if err := l.AddFile(name); err == nil || !strings.Contains(err.Error(), "list:4:") || !l.Match([]string{"x.o"}, false) || !l.Match([]string{"core"}, false) {
		t.Errorf("%v, %v", l, err)
	}
}

func TestANameHasCharacters(t *testing.T) {
	for pattern, want := range map[string]bool{"caf?": true, "caf[à-ü]": true, "caf[!é]": false, "caf*??": false} {
		if g, err := Name(pattern); err != nil || g.Match([]byte("café")) != want {
			t.Errorf("%q: want %v (%v)", pattern, want, err)
		}
	}
}

func TestDoubts(t *testing.T) {
	tree := Tree{Paths: []string{"/scratch/src", "/src"}, Tops: []string{"src"}, Removes: true}
	for want, patterns := range map[string][]string{
		"grave":  {"results/ ", " *.h5", "out\t", "out\r", "out\u00a0", "*.h5 # results", `"*.h5"`, "/scratch/src/out"},
		"slight": {"*.{h5,nc}", "*.h5,*.nc", "*.h5 *.nc", "~/out", "$HOME/out", "!keep", "P out", `.*\.h5$`, `out\logs`, "[äö]", "/out", "a/**/b", "  # note"},
		"none":   {"*.h5", "my results/", "out[ ]", "/src/out", "/s*/out", "/**.h5", "**/out", "*~", "#*#", "$RECYCLE.BIN/", `\[a\]`, "März"},
	} {
		for _, pattern := range patterns {
			var l List
			check(t, l.Add(pattern))
			got := "none"
			for _, d := range l.Doubts(tree) {
				got = map[bool]string{true: "grave", false: "slight"}[d.Grave]
			}
			if got != want {
				t.Errorf("the doubt about %q is %s, want %s: %v", pattern, got, want, l.Doubts(tree))
			}
		}
	}
}

func TestMatchingAllocatesNothing(t *testing.T) {
	var l List
	check(t, l.Add("/out/**.h5"))
	e, names, below := Exempt([][]byte{[]byte("a/*.keep")}), []string{"out", "a", "r.nc"}, []byte("out/a/r.nc")
	if n := testing.AllocsPerRun(10, func() { l.Match(names, false); e.Match(below, false) }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}

// everyWay is Glob.Match without its shortcuts: it keeps each offset that the steps so far can reach.
func everyWay(g Glob, text []byte) bool {
	reached := make([]bool, len(text)+1)
	reached[0] = true
	for _, s := range g.steps {
		next := make([]bool, len(reached))
		for at := range reached {
			if n, ok := g.matchStep(&s, text[at:]); ok && reached[at] {
				next[at+n] = true
			}
			if next[at] && at < len(text) && (s.kind == stars || s.kind == star && text[at] != '/') {
				next[at+1] = true
			}
		}
		reached = next
	}
	return reached[len(text)]
}

func FuzzPatterns(f *testing.F) {
	for pattern, below := range map[string]string{
		"a**b*/c*d": "ab/c/b/cd", "caf?": "café", `my\ data`: "my data", "/a[^x]b": "a/b", "[[:digit:]]": "d]", "[z-ab]": "b", "a/***": "a/b",
		strings.Repeat("**a*", 40) + "b": strings.Repeat("aaa/", 40) + "a",
	} {
		f.Add(pattern, below)
	}
	f.Fuzz(func(t *testing.T, pattern, below string) {
		text := []byte(below)
		if g, err := compile(pattern, false); err == nil && g.Match(text) != everyWay(g, text) {
			t.Errorf("%q on %q: the shortcuts change the result", pattern, below)
		}
		if sent, err := Portable(pattern); err == nil {
			if _, err := path.Match(string(sent), ""); err != nil {
				t.Errorf("a replica refuses %q, sent as %q", pattern, sent)
			}
		}
		if l := new(List); l.Add(pattern) == nil && len(l.Doubts(Tree{Tops: []string{below}})) > 1 {
			t.Errorf("%q raises several doubts", pattern)
		}
		isPath := !slices.ContainsFunc(strings.Split(below, "/"), func(name string) bool { return name == "" || name == "." })
		if e := Exempt([][]byte{[]byte(pattern)}); isPath && sparedBefore(pattern, text) && (!e.Match(text, false) || !e.Match(text, true)) {
			t.Errorf("the stored pattern %q no longer spares %q", pattern, below)
		}
	})
}
