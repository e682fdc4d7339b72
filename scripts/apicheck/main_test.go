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
