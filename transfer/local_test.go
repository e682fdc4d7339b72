package transfer

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"rfs"
	"rfs/internal/tree/access"
)

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Other users can put links into a copy's source or destination. A copy never follows them out of it.
func TestLinksLeadNowhere(t *testing.T) {
	dir := t.TempDir()
	victim := filepath.Join(dir, "victim")
	ok(t, os.WriteFile(victim, []byte("precious"), 0o644))
	ok(t, os.Mkdir(filepath.Join(dir, "tree"), 0o755))
	in, err := access.OpenRoot(filepath.Join(dir, "tree"))
	ok(t, err)
	defer in.Close()
	for _, name := range []string{"dir", "part", "file", "link"} {
		ok(t, in.Symlink(map[string]string{"dir": ".."}[name]+"../victim", name))
	}

	from := t.TempDir()
	sh(t, "cd "+from+"; mkdir dir; echo new > dir/f; ln -s elsewhere link")
	_, err = (&Staging{From: from, To: in.Name()}).Run(t.Context())
	if info, statErr := in.Lstat("dir"); err != nil || statErr != nil || !info.IsDir() {
		t.Errorf("a directory in the place of a link: %v, %v", err, statErr)
	}
	part, err := in.OpenPart("part")
	ok(t, err)
	_, err = part.WriteString("copied")
	ok(t, errors.Join(err, part.Close()))
	if again, err := in.OpenPart("part"); err != nil {
		t.Error(err)
	} else if info, err := again.Stat(); err != nil || info.Size() != 6 {
		t.Errorf("a part that was begun is %v, %v", info, err)
	} else {
		again.Close()
	}
	if _, _, err := in.OpenRegular("file"); err == nil {
		t.Error("a link is read as the file that it was")
	}
	if to, err := in.Readlink("link"); err != nil || to != "elsewhere" {
		t.Errorf("the link leads to %q, %v", to, err)
	}
	if b, err := os.ReadFile(victim); err != nil || string(b) != "precious" {
		t.Errorf("outside of the tree there is now %q, %v", b, err)
	}

	// A part file that is hard-linked elsewhere is not written to.
	ok(t, os.Link(victim, filepath.Join(dir, "tree", "hard")))
	part, err = in.OpenPart("hard")
	ok(t, err)
	_, err = part.WriteString("copied")
	ok(t, errors.Join(err, part.Close()))
	if b, err := os.ReadFile(victim); err != nil || string(b) != "precious" {
		t.Errorf("the other name of a part has now %q, %v", b, err)
	}
	// A pipe in the place of a file does not hold the copy up.
	ok(t, syscall.Mkfifo(filepath.Join(dir, "tree", "pipe"), 0o600))
	if _, _, err := in.OpenRegular("pipe"); !errors.Is(err, rfs.ErrInvalid) {
		t.Errorf("a pipe is read: %v", err)
	}
	if _, err := new(Copier).Get(t.Context(), []string{from}, in.Name()+"/part", true); !errors.Is(err, rfs.ErrNotDir) {
		t.Errorf("a directory in the place of a file: %v", err)
	}
}
