package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"rfs/cmd/internal/admin"
)

// manyFiles copies a tree of small files there and back. The copies share packs.
func (s *story) manyFiles(dir string) {
	t, tree, back := s.t, filepath.Join(dir, "many"), filepath.Join(dir, "many.back")
	want, names := map[string][]byte{}, []string{"stat", "--json"}
	for i := range 300 {
		name := fmt.Sprintf("%d/%d", i/100, i)
		want[name] = randomFile(t, filepath.Join(tree, name), 1+100*i)
		names = append(names, "/many/"+name)
	}
	s.must("put", "-r", tree, "/")
	if err := os.Mkdir(back, 0o755); err != nil {
		t.Fatal(err)
	}
	s.must("get", "-r", "/many", back)
	for name, b := range want {
		sameFile(t, filepath.Join(back, "many", name), b)
	}
	if out := s.must("put", "-r", tree, "/"); !strings.Contains(out, "300 were unchanged") {
		t.Errorf("the same put again: %q", out)
	}
	var st []admin.FileStatus
	if err := json.Unmarshal([]byte(s.must(names...)), &st); err != nil {
		t.Fatal(err)
	}
	packed := 0
	for _, f := range st {
		if f.Pack != "" {
			packed++
		}
	}
	if packed < 150 { // the others were made before the directory was delegated
		t.Errorf("%d of %d files share packs", packed, len(st))
	}
	s.must("rm", "-r", "/many")
}
