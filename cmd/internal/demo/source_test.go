package demo

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestANodeWithoutGoHasFilesToCopy(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	tree, err := new(Options).scan()
	if err != nil {
		t.Fatal(err)
	}
	if len(tree.Files) == 0 || tree.Bytes > maxDefaultBytes {
		t.Errorf("%s: %d files of %d bytes", tree.Root, len(tree.Files), tree.Bytes)
	}
}

func TestTheDefaultTreeHasWhatFits(t *testing.T) {
	empty, full := t.TempDir(), t.TempDir()
	for name, size := range map[string]int{"a": 6, "b": 5, "c": 4} {
		if err := os.WriteFile(filepath.Join(full, name), make([]byte, size), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	dirs := []string{filepath.Join(empty, "missing"), empty, full}
	tree, err := firstUsable(dirs, 10)
	if err != nil || tree.Bytes != 10 || len(tree.Files) != 2 || tree.Files[1].Path != "c" {
		t.Errorf("%+v, %v; want a and c", tree, err)
	}
	if _, err := firstUsable(dirs[:2], 10); err == nil || !strings.Contains(err.Error(), "--source") {
		t.Errorf("without files: %v", err)
	}
}
