package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
)

const module = "rfs"

func TestCgoStandsOnlyUnderCgo(t *testing.T) {
	for pkg, files := range sources(t) {
		for _, f := range files {
			for _, spec := range f.ast.Imports {
				if spec.Path.Value == `"C"` && !strings.HasPrefix(pkg, "rfs/cgo/") {
					t.Errorf(`%s: import "C": bind C under cgo/ and call that`, f.path)
				}
			}
		}
	}
}

func TestEachPackageHasADoc(t *testing.T) {
	for pkg, files := range sources(t) {
		if !slices.ContainsFunc(files, func(f source) bool { return f.ast.Doc != nil && len(f.ast.Doc.Text()) > 40 }) {
			t.Errorf("%s has no package doc: say what it owns, and draw its picture or its bytes", pkg)
		}
	}
}

func TestDocGoHoldsOnlyDocumentation(t *testing.T) {
	for _, files := range sources(t) {
		for _, f := range files {
			if filepath.Base(f.path) == "doc.go" && len(f.ast.Decls) > 0 {
				t.Errorf("%s has code: move it to a file that is named after it", f.path)
			}
		}
	}
}

// A file that is built with a tag has a partner that is built without it, so
// that every build has every name.
func TestTaggedFilesHavePartners(t *testing.T) {
	for pkg, files := range sources(t) {
		tags := map[string]string{}
		for _, f := range files {
			if m := regexp.MustCompile(`(?m)^//go:build (.+)$`).FindStringSubmatch(f.text); m != nil {
				tags[m[1]] = f.path
			}
		}
		for tag, file := range tags {
			if name, ok := strings.CutPrefix(tag, "!"); ok {
				tag = name
			}
			if !slices.Contains([]string{"rdma", "dpdk", "race", "invariants"}, tag) {
				continue
			}
			if tags[tag] == "" || tags["!"+tag] == "" {
				t.Errorf("%s: %s: the tag %s needs a file with it and one with its negation", pkg, file, tag)
			}
		}
	}
}

// Paths of somebody's machine and the host of a module proxy have no place in the repository.
var forbidden = regexp.MustCompile(`/work/|/root/|/home/[a-z]+/|proxy\.golang\.org`)

func TestNothingForeign(t *testing.T) {
	root := repoRoot(t)
	skip := regexp.MustCompile(`^(\.git|bin|\.cache)$|^test/internal/archtest$`)
	err := filepath.WalkDir(root, func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, _ := filepath.Rel(root, p)
		if d.IsDir() {
			if skip.MatchString(rel) {
				return filepath.SkipDir
			}
			return nil
		}
		if !d.Type().IsRegular() || rel == ".git" {
			return nil
		}
		b, err := os.ReadFile(p)
		if err != nil {
			return err
		}
		for i, line := range strings.Split(string(b), "\n") {
			if m := forbidden.FindString(line); m != "" {
				t.Errorf("%s:%d: %q has no place here", rel, i+1, m)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

type source struct {
	path, text string
	ast        *ast.File
}

// sources returns the parsed files of the module and of s3/ by import path, without tests.
func sources(t *testing.T) map[string][]source {
	t.Helper()
	pkgs := map[string][]source{}
	for pkg, files := range allSources(t) {
		for _, f := range files {
			if !strings.HasSuffix(f.path, "_test.go") {
				pkgs[pkg] = append(pkgs[pkg], f)
			}
		}
	}
	return pkgs
}

// allSources is sources with tests. All tests of this package share one parse.
func allSources(t *testing.T) map[string][]source {
	t.Helper()
	pkgs, err := parseAll(repoRoot(t))
	if err != nil {
		t.Fatal(err)
	}
	if len(pkgs) < 3 {
		t.Fatalf("only %d packages found", len(pkgs))
	}
	return pkgs
}

var (
	parseOnce sync.Once
	parsed    map[string][]source
	errParse  error
)

func parseAll(root string) (map[string][]source, error) {
	parseOnce.Do(func() {
		parsed = map[string][]source{}
		fset := token.NewFileSet()
		errParse = filepath.WalkDir(root, func(p string, d fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			rel, _ := filepath.Rel(root, p)
			if d.IsDir() {
				_, nested := os.Stat(filepath.Join(p, "go.mod"))
				if rel != "." && (strings.HasPrefix(d.Name(), ".") || d.Name() == "bin" || d.Name() == "testdata" || nested == nil && rel != "s3") {
					return filepath.SkipDir
				}
				return nil
			}
			if !strings.HasSuffix(p, ".go") {
				return nil
			}
			b, err := os.ReadFile(p)
			if err != nil {
				return err
			}
			f, err := parser.ParseFile(fset, p, b, parser.ParseComments|parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			pkg := path.Join(module, filepath.ToSlash(filepath.Dir(rel)))
			parsed[pkg] = append(parsed[pkg], source{rel, string(b), f})
			return nil
		})
	})
	return parsed, errParse
}

func repoRoot(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for d := dir; d != "/"; d = filepath.Dir(d) {
		if _, err := os.Stat(filepath.Join(d, "go.mod")); err == nil {
			return d
		}
	}
	t.Fatalf("no go.mod above %s", dir)
	return ""
}
