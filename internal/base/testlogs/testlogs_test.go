package testlogs

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestKeepNamesTheCopiesAndShowsTheWorst(t *testing.T) {
	cache, file := t.TempDir(), filepath.Join(t.TempDir(), "store 1")
	t.Setenv("XDG_CACHE_HOME", cache)
	log := "panic: dead\n"
	for i := range 20 {
		log += fmt.Sprintf("time=%02d level=INFO msg=fine\ntime=%02[1]d level=WARN msg=late\n", i)
	}
	if err := os.WriteFile(file, []byte(log), 0o644); err != nil {
		t.Fatal(err)
	}
	said := Keep("TestA/../b", file, file+" missing")
	copies, _ := filepath.Glob(cache + "/rfs/logs/TestA----b.*/*")
	if len(copies) != 1 {
		t.Fatalf("copies: %q\n%s", copies, said)
	}
	if kept, err := os.ReadFile(copies[0]); string(kept) != log {
		t.Errorf("the copy has %q, %v", kept, err)
	}
	want := "The logs are in " + filepath.Dir(copies[0]) + ": store 1\nstore 1:panic: dead\nstore 1:time=12 level=WARN"
	if !strings.HasPrefix(said, want) || strings.Count(said, "\n") != 10 {
		t.Errorf("got:\n%swant 10 lines that begin with:\n%s", said, want)
	}
}
