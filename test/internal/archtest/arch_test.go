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
	"strconv"
	"strings"
	"sync"
	"testing"
)

const module = "rfs"

// layers, lowest first. A pattern that ends in /... matches the package and all
// below it; the longest pattern that matches decides.
var layers = [][]string{
	{"rfs"},
	{"rfs/internal/..."},
	{"rfs/cmd/internal/reach"},
	{"rfs/cgo/..."},
	{"rfs/verbs/..."},
	{"rfs/transport/wire/..."},
	{"rfs/transport"},
	{"rfs/transport/arena", "rfs/transport/transporttest"},
	{"rfs/transport/internal/link"},
	{"rfs/transport/tcp"},
	{"rfs/rdma/..."},
	{"rfs/erasure/...", "rfs/placement/..."},
	{"rfs/raftmeta/...", "rfs/internal/tree/permit", "rfs/internal/tree/paging", "rfs/chunkstore/..."},
	{"rfs/client/internal/work", "rfs/client/internal/counts", "rfs/client/internal/stripebuf"},
	{"rfs/client/internal/stripeio", "rfs/client/internal/targettest"},
	{"rfs/client/internal/cache"},
	{"rfs/client/internal/pack"},
	{"rfs/server/internal/chore", "rfs/server/stripe"},
	{"rfs/server/internal/peer"},
	{"rfs/server/internal/heal"},
	{"rfs/server/internal/leader"},
	{"rfs/server/internal/scrub"},
	{"rfs/client/...", "rfs/server/..."},
	{"rfs/node/health"},
	{"rfs/internal/observe/overview"},
	{"rfs/node/..."},
	{"rfs/internal/tree/recorder", "rfs/mount/internal/broadcast/member"},
	{"rfs/mount/internal/broadcast"},
	{"rfs/internal/mountapi/control/..."},
	{"rfs/internal/tree/access"},
	{"rfs/internal/tree/subtree", "rfs/internal/tree/stock", "rfs/internal/tree/hashtree"},
	{"rfs/internal/tree/reconcile"},
	{"rfs/transfer/internal/plan"},
	{"rfs/mount/...", "rfs/transfer/...", "rfs/fsck/..."},
	{"rfs/test/...", "rfs/bench/...", "rfs/ondemand/...", "rfs/rfsclient", "rfs/librfs/test"},
	{"rfs/cmd/internal/admin"},
	{"rfs/cmd/internal/mountd", "rfs/cmd/internal/doctor"},
	{"rfs/cmd/internal/staging", "rfs/cmd/internal/broadcast", "rfs/cmd/internal/demo"},
	{"rfs/s3/internal/keys"},
	{"rfs/s3/internal/objects"},
	{"rfs/s3/internal/gateway"},
	{"rfs/cmd/...", "rfs/s3/cmd/..."},
}

// rooms are the packages of raftmeta, lowest first: each may import those before it.
var rooms = []string{
	"rfs/raftmeta/metapb", "rfs/raftmeta/attr", "rfs/internal/tree/permit", "rfs/internal/tree/paging", "rfs/raftmeta/codec", "rfs/raftmeta/locks", "rfs/raftmeta/metatest",
	"rfs/raftmeta/internal/group", "rfs/raftmeta/state", "rfs/raftmeta/internal/keeper", "rfs/raftmeta/replica",
	"rfs/raftmeta/internal/remote", "rfs/raftmeta/internal/dircache", "rfs/raftmeta/session", "rfs/raftmeta",
}

// mayImport allows what stands lower, and in one layer the packages of one
// folder: a leaf helper another, and rooms in their order.
func mayImport(from, to string) bool {
	a, b := layerOf(from), layerOf(to)
	if to == "rfs/server/stripe" && family(from) == "rfs/client" { // it stands lower only for the rooms of server
		return false
	}
	if b < a {
		return true
	}
	if room := slices.Index(rooms, from); a == b && room >= 0 {
		return slices.Contains(rooms[:room], to)
	}
	return a == b && family(from) == family(to)
}

func family(pkg string) string {
	parts := strings.SplitN(pkg, "/", 3)
	return strings.Join(parts[:min(2, len(parts))], "/")
}

func layerOf(pkg string) int {
	best, layer := -1, -1
	for i, l := range layers {
		for _, p := range l {
			base, tree := strings.CutSuffix(p, "/...")
			if (pkg == base || tree && strings.HasPrefix(pkg, base+"/")) && len(base) > best {
				best, layer = len(base), i
			}
		}
	}
	return layer
}

func TestLayers(t *testing.T) {
	for pkg, files := range sources(t) {
		if strings.HasPrefix(pkg, "rfs/scripts") {
			continue
		}
		if layerOf(pkg) < 0 {
			t.Errorf("%s stands in no layer: add it to test/internal/archtest and to docs/design.md", pkg)
			continue
		}
		for _, f := range files {
			for _, spec := range f.ast.Imports {
				to, _ := strconv.Unquote(spec.Path.Value)
				if to != module && !strings.HasPrefix(to, module+"/") {
					continue
				}
				if !mayImport(pkg, to) {
					t.Errorf("%s: %s imports %s, which is not below it", f.path, pkg, to)
				}
			}
		}
	}
}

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

// TestLayerRules tests the test.
func TestLayerRules(t *testing.T) {
	for _, c := range []struct {
		from, to string
		want     bool
	}{
		{"rfs/cmd/rfs", "rfs/node", true},
		{"rfs/mount", "rfs/client", true},
		{"rfs/mount", "rfs/cmd/internal/mountd", false},
		{"rfs/server/internal/heal", "rfs/server/internal/leader", false},
		{"rfs/client", "rfs/mount", false},
		{"rfs/client", "rfs/server", false},
		{"rfs/raftmeta", "rfs/raftmeta/metapb", true},
		{"rfs/raftmeta/replica", "rfs/raftmeta/state", true},
		{"rfs/raftmeta/replica", "rfs/raftmeta/session", false},
		{"rfs/raftmeta/state", "rfs/chunkstore", false},
		{"rfs/chunkstore", "rfs/raftmeta", false},
		{"rfs/transport/wire", "rfs/transport", false},
		{"rfs/transport/tcp", "rfs/transport/arena", true},
		{"rfs", "rfs/internal/base/crc", false},
		{"rfs/internal/base/crc", "rfs", true},
		{"rfs/internal/base/crc", "rfs/transport", false},
		{"rfs/test/internal/sim", "rfs/client", true},
	} {
		if got := mayImport(c.from, c.to); got != c.want {
			t.Errorf("may %s import %s: %v, want %v", c.from, c.to, got, c.want)
		}
	}
	if l := layerOf("rfs/gateway"); l != -1 {
		t.Errorf("an unknown package has layer %d", l)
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
