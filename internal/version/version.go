// Package version describes the build of a program. The file VERSION holds the release number: "0.4" in the release's
// own commit, and "0.4-dev" in the commits leading up to it. The commit ID comes from the Makefile, through the
// linker, or else from the go command's build information.
package version

import (
	"cmp"
	_ "embed"
	"runtime"
	"runtime/debug"
	"strings"
)

//go:embed VERSION
var number string

// The linker may set these, as in -X rfs/internal/version.version=0.4-site. version then replaces number.
var version, commit string

// Info describes a build.
type Info struct {
	Version string `json:"version"`
	Commit  string `json:"commit,omitempty"`
	Go      string `json:"go"`
	OS      string `json:"os"`
	Arch    string `json:"arch"`
	Tags    string `json:"tags"` // build tags, separated by commas
	CGO     bool   `json:"cgo"`
}

// Get returns the description of this binary's build.
func Get() Info {
	i := Info{Version: version, Commit: commit, Go: runtime.Version(), OS: runtime.GOOS, Arch: runtime.GOARCH}
	b, ok := debug.ReadBuildInfo()
	if ok {
		for _, s := range b.Settings {
			switch s.Key {
			case "-tags":
				i.Tags = s.Value
			case "CGO_ENABLED":
				i.CGO = s.Value == "1"
			case "vcs.revision":
				if i.Commit == "" {
					i.Commit = s.Value
				}
			}
		}
	}
	i.Version = cmp.Or(i.Version, strings.TrimSpace(number))
	return i
}

func (i Info) String() string {
	if len(i.Commit) >= 12 && i.Version != i.Commit[:min(len(i.Version), len(i.Commit))] {
		return i.Version + " (" + i.Commit[:12] + ")"
	}
	return i.Version
}
