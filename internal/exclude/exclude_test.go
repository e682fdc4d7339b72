package exclude

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestPatterns(t *testing.T) {
	for pattern, paths := range map[string]string{ // a path with ! must not match; one with a slash at its end is a directory
		"*.o":       "x.o a/b/x.o .o x.o/ !x.oo !x.o/y",
		"tmp/":      "tmp/ a/tmp/ !tmp",
		"/build":    "build build/ !a/build",
		"./build":   "build !a/build",
		"out/*.log": "out/x.log a/out/x.log !about/x.log !out/a/x.log",
		"a/**/b":    "a/b a/x/y/b z/a/a/b/b !a/b/c",
		"/a/**":     "a/x a/x/y !a/",
		"a/***":     "a/ !a",
		"- [!a-c]?": "dx !ax !d",
		"\xff*":     "\xffx !x",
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
	for _, bad := range []string{"", "/", "[a", `a\`, "+ keep"} {
		if new(List).Add(bad) == nil {
			t.Errorf("%q is taken", bad)
		}
	}
}

func TestAFileAsAnEditorSavesIt(t *testing.T) {
	name := filepath.Join(t.TempDir(), "list")
	if err := os.WriteFile(name, []byte("\xef\xbb\xbf*.o\r\n# [\r\n\r\n[\r\ncore"), 0o600); err != nil {
		t.Fatal(err)
	}
	var l List
	if err := l.AddFile(name); err == nil || !strings.Contains(err.Error(), "list:4:") || !l.Match([]string{"x.o"}, false) || !l.Match([]string{"core"}, false) {
		t.Errorf("%v, %v", l, err)
	}
}
