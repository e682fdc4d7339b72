package rfsclient_test

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// linkCheck is a second file of the program. It panics if the program has got parts of the daemon from rfsclient.
const linkCheck = `package main

import (
	"net/http"
	"net/url"
	"runtime/debug"
	"strings"
)

func init() {
	profiles := &http.Request{Method: "GET", URL: &url.URL{Path: "/debug/pprof/"}}
	if _, pattern := http.DefaultServeMux.Handler(profiles); pattern != "" {
		panic("the default mux serves " + pattern)
	}
	info, _ := debug.ReadBuildInfo()
	for _, module := range info.Deps {
		if strings.Contains(module.Path, "/pebble") || strings.Contains(module.Path, "/raft") {
			panic("the program links " + module.Path)
		}
	}
}
`

// TestAnotherModule builds the go.mod and the program of docs/user/go.md outside the checkout, and runs the program.
func TestAnotherModule(t *testing.T) {
	t.Parallel()
	checkout, err := filepath.Abs("..")
	check(t, err)
	page, err := os.ReadFile("../docs/user/go.md")
	check(t, err)
	sums, err := os.ReadFile("../go.sum") // `go mod tidy` would also fetch what the libraries' own tests need
	check(t, err)
	block := func(start string) string {
		m := regexp.MustCompile("(?s)\n```\\w*\n(" + start + " .*?)```").FindSubmatch(page)
		if m == nil {
			t.Fatalf("docs/user/go.md has no block that starts with %q", start)
		}
		return string(m[1])
	}
	dir := t.TempDir()
	mod := strings.Replace(block("module"), "=> ../rfs", "=> "+strconv.Quote(checkout), 1)
	for name, text := range map[string]string{"go.mod": mod, "go.sum": string(sums), "main.go": block("package"), "check.go": linkCheck} {
		check(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}

	// On a new machine this build fetches go.mod files that no build inside the checkout needs.
	build := exec.CommandContext(t.Context(), "go", "build", "-mod=mod", "-ldflags=-s -w", "-o", "hello")
	// The program is static unless `make test` has set CGO_ENABLED, so that it shares the packages that are compiled.
	cgo := "CGO_ENABLED=" + cmp.Or(os.Getenv("CGO_ENABLED"), "0")
	build.Dir, build.Env = dir, append(os.Environ(), "GOWORK=off", cgo)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	run := exec.CommandContext(t.Context(), filepath.Join(dir, "hello"), os.Getenv("RFS_CONFIG"))
	if out, err := run.CombinedOutput(); err != nil || len(out) > 0 {
		t.Fatalf("%v\n%s", err, out)
	}
	content(t, connect(t, shared), "hello.txt", "hello\n")
}
