package command

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"rfs/internal/reference"
)

func TestReferenceOfCommands(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	page := strings.ReplaceAll(reference.Commands(newRoot()), strconv.Quote(filepath.Join(filepath.Dir(self), "rfsd")), "rfsd beside rfs-bench")
	reference.Check(t, "rfs-bench.md", page)
}
