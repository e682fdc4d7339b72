package host

import (
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func writeTable(t *testing.T, lines string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "mountinfo")
	if err := os.WriteFile(file, []byte(lines), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestReadMountsWithOddLines(t *testing.T) {
	for _, c := range []struct{ name, line, point, source string }{
		{"escapes", `/a\040b\012\134040 rw shared:1 - fs x\011y rw`, "/a b\n\\040", "x\ty"},
		{"a name that is not UTF-8", "/\xff\u00a0 rw - fs x rw", "/\xff\u00a0", "x"},
		{"an empty source", "/a rw - fs  rw", "/a", ""},
		{"a source like the separator", "/a rw - fs - rw", "/a", "-"},
		{"a blank in the options", "/a rw - fs x rw,path=my files", "/a", "x"},
		{"a long line", "/a rw - fs x rw,lowerdir=" + strings.Repeat("/l:", 1<<15), "/a", "x"},
	} {
		got, err := ReadMounts(writeTable(t, "2 1 0:7 / "+c.line+"\n"))
		want := []Mount{{Device: "0:7", Root: "/", Point: c.point, Options: "rw", Type: "fs", Source: c.source}}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: %#v, %v; want %#v", c.name, got, err, want)
		}
	}
}

// Users choose the paths in mountinfo.
func TestViews(t *testing.T) {
	for lines, want := range map[string]MountView{
		"1 1 0:7 / /a rw - xfs x rw,discard\n":                                               {Type: "xfs", Discard: true, Roots: []string{"/"}},
		"1 1 0:7 / /a rw - ext4 x rw,nodiscard":                                              {Type: "ext4", Roots: []string{"/"}},
		`1 1 0:77 / /0:7\040-\040fuse.rfs rw - fuse.rfs rfs rw`:                              {},
		`1 1 0:7 /ro, /idmapped\040-\040x rw,nodev shared:1 - fuse.rfs rfs ro`:               {Type: "fuse.rfs", Roots: []string{"/ro,"}},
		"1 1 0:7 / /a ro,idmapped - fuse.rfs rfs rw\n2 1 0:7 / /b rw - fuse.rfs rfs rw\n3 1": {Type: "fuse.rfs", IDMapped: true, ReadOnly: true, Roots: []string{"/", "/"}},
	} {
		if got, err := ViewOf(writeTable(t, lines), unix.Mkdev(0, 7)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v; want %+v", lines, got, err, want)
		}
	}
}
