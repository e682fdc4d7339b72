package main

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// module writes the sources of a module and returns its folder.
func module(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	files["go.mod"] = "module m\n\ngo 1.26\n"
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

const before = `package a

type Addr struct{ Host string; Port int }
func (a Addr) String() string { return a.Host }
type Dialer interface{ Dial(Addr) error }
type Pair[T any] struct{ A, B T }
const Max = 5
var Default Addr
func Parse(s string) (Addr, Pair[Addr], error) { return Addr{}, Pair[Addr]{}, nil }
`

func TestMovedTypesStayCompatible(t *testing.T) {
	old := module(t, map[string]string{"a/a.go": before})
	now := module(t, map[string]string{
		"m.go": `package m

type Addr struct{ Host string; Port int; Zone string }
func (a Addr) String() string { return a.Host }
func (a Addr) Local() bool { return false }
`,
		"a/a.go": `package a

import "m"

type Addr = m.Addr
type Dialer interface{ Dial(m.Addr) error }
type Pair[T any] struct{ A, B T }
const Max = 5
var Default m.Addr
func Parse(s string) (m.Addr, Pair[Addr], error) { return Addr{}, Pair[Addr]{}, nil }
func More() {}
`})
	if breaks, err := compare(old, now); err != nil || len(breaks) > 0 {
		t.Errorf("%q, %v", breaks, err)
	}
}

func TestBreaksAreFound(t *testing.T) {
	old := module(t, map[string]string{"a/a.go": before})
	now := module(t, map[string]string{
		"m.go": `package m

type Addr struct{ Host string; Port uint16 }
`,
		"a/a.go": `package a

import "m"

type Addr = m.Addr
type Dialer interface{ Dial(m.Addr) error; Close() }
type Pair[T any] struct{ A T }
const Max = 6
func Parse(s string) (Addr, error) { return Addr{}, nil }
`})
	breaks, err := compare(old, now)
	want := []string{
		"m/a.Addr: field Port removed or changed from int",
		"m/a.Addr: method String removed or changed from func() string",
		"m/a.Default: removed",
		"m/a.Dialer: interface changed",
		"m/a.Max: changed from 5",
		"m/a.Pair: field B removed or changed from T",
		"m/a.Parse: changed from func(s string) (m/a.Addr, m/a.Pair[m/a.Addr], error) to func m/a.Parse(s string) (m/a.Addr, error)",
	}
	if err != nil || !slices.Equal(breaks, want) {
		t.Errorf("%v, got\n%q\nwant\n%q", err, breaks, want)
	}
}

func TestTheNewestVersionMayOnlyRise(t *testing.T) {
	with := func(v string) string {
		return module(t, map[string]string{"placement/p.go": "package placement\n\nconst Newest = " + v + "\n"})
	}
	for now, want := range map[string]int{"1": 1, "3": 0} {
		if breaks, err := compare(with("2"), with(now)); err != nil || len(breaks) != want {
			t.Errorf("from 2 to %s: %q, %v", now, breaks, err)
		}
	}
}

// leaking returns a module whose public functions mention the types get and put of an internal package.
func leaking(t *testing.T, dir, get, put, declarations string) string {
	t.Helper()
	return module(t, map[string]string{
		dir + "/x.go": "package x\n" + declarations,
		"a/a.go":      "package a\nimport \"m/" + dir + "\"\nfunc Get() *x." + get + " { return nil }\nfunc Put(*x." + put + ") {}\n",
	})
}

func TestHiddenTypesMayMoveIfTheirMembersFit(t *testing.T) {
	old := leaking(t, "internal/x", "T", "T", "type T struct{ N int }; func (*T) Do() {}")
	const moved, fitting = "internal/base/x", "type U struct{ N, More int }; func (*U) Do() {}"
	for _, c := range []struct {
		name, now string
		want      []string
	}{
		{"moved and renamed", leaking(t, moved, "U", "U", fitting), nil},
		{"moved without a method", leaking(t, moved, "T", "T", "type T struct{ N int }"),
			[]string{"m/internal/x.T: method Do removed or changed from func()"}},
		{"changed where it is", leaking(t, "internal/x", "T", "T", "type T struct{ N uint }; func (*T) Do() {}"),
			[]string{"m/internal/x.T: field N removed or changed from int"}},
		{"split, so that Put(Get()) fails", leaking(t, moved, "U", "V", fitting+"; type V U; func (*V) Do() {}"),
			[]string{"m/a.Put: changed from func(*m/internal/x.T) to func m/a.Put(*m/internal/base/x.V)"}},
	} {
		if breaks, err := compare(old, c.now); err != nil || !slices.Equal(breaks, c.want) {
			t.Errorf("%s: %v, got %q, want %q", c.name, err, breaks, c.want)
		}
	}
}

func TestAdditionsAreTheNamesThatNoReleaseHas(t *testing.T) {
	dir := module(t, map[string]string{
		"api/0.1.txt":     "m/a.Old type struct\nm/a.Old.A field int\n",
		"api/next.txt":    "m/a.Max const untyped int\n",
		"internal/x/x.go": "package x\ntype Named struct{ N int }; type Leaked int; func (Leaked) Do() {}; type Unused struct{ N int }",
		"a/a.go": `package a
import "m/internal/x"
type Old struct{ A, B, c int }
func (*Old) All() []x.Leaked { return nil }
type Alias = x.Named
const Max, least = 5, 1
`})
	want := []string{
		"(x.Leaked) type int",
		"(x.Leaked).Do func()",
		"m/a.Alias type struct",
		"m/a.Alias.N field int",
		"m/a.Max const untyped int",
		"m/a.Old.All func() []x.Leaked",
		"m/a.Old.B field int",
	}
	if got, err := additions(dir, filepath.Join(dir, "api")); err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, got\n%q\nwant\n%q", err, got, want)
	}
}
