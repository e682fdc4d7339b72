package demo

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"rfs/bench"
	"rfs/internal/cli"
)

// maxDefaultBytes bounds a tree that the user has not chosen. The source of Go 1.26 has half as much.
const maxDefaultBytes = 256 << 20

// scan lists the tree to copy.
func (o *Options) scan() (*bench.Tree, error) {
	if o.Source == "" {
		return firstUsable(defaultSources(), maxDefaultBytes)
	}
	t, err := bench.Scan(o.Source)
	if err == nil && len(t.Files) == 0 {
		err = cli.Usage("demo: %s has no files", o.Source)
	}
	return t, err
}

// defaultSources returns directories with real files, the best first. The image of a compute node often has neither Go
// nor documentation.
func defaultSources() (dirs []string) {
	if root, err := exec.Command("go", "env", "GOROOT").Output(); err == nil {
		dirs = append(dirs, filepath.Join(strings.TrimSpace(string(root)), "src"))
	}
	return append(dirs, "/usr/share/doc", "/usr/bin")
}

// firstUsable returns the first tree with files that the user may read. It lists only those, up to maxBytes. It
// passes over a tree that is far smaller, such as what an image has left of its documentation.
func firstUsable(dirs []string, maxBytes int64) (*bench.Tree, error) {
	for _, dir := range dirs {
		t, err := bench.Scan(dir)
		if err != nil {
			continue
		}
		t.Bytes = 0
		t.Files = slices.DeleteFunc(t.Files, func(f bench.File) bool {
			if t.Bytes+f.Size > maxBytes || unix.Access(filepath.Join(t.Root, f.Path), unix.R_OK) != nil {
				return true
			}
			t.Bytes += f.Size
			return false
		})
		if len(t.Files) > 0 && t.Bytes >= maxBytes/256 {
			return t, nil
		}
	}
	return nil, cli.Usage("demo: found no files to copy in %s: name a tree with --source", strings.Join(dirs, ", "))
}
