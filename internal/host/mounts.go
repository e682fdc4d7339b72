package host

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
)

// MountTable is the table of this process.
const MountTable = "/proc/self/mountinfo"

// A Mount is a line of the table.
type Mount struct {
	Device                       string // major:minor
	Root                         string // the directory of the file system that it shows
	Point, Options, Type, Source string
}

// ReadMounts returns the mounts of a table. A mount comes after those that it covers.
func ReadMounts(table string) (all []Mount, _ error) {
	text, err := os.ReadFile(table)
	for line := range strings.Lines(string(text)) {
		// 36 35 98:0 /root /point options optional... - type source superoptions
		left, right, _ := strings.Cut(line, " - ")
		if l, r := strings.Split(left, " "), strings.Split(right, " "); len(l) >= 6 && len(r) >= 2 {
			all = append(all, Mount{l[2], Unescape(l[3]), Unescape(l[4]), l[5], r[0], Unescape(r[1])})
		}
	}
	return all, err
}

// Unescape undoes the kernel's \040 for blanks in paths.
func Unescape(s string) string {
	if !strings.Contains(s, `\`) {
		return s
	}
	return octal.ReplaceAllStringFunc(s, func(digits string) string {
		n, _ := strconv.ParseUint(digits[1:], 8, 8)
		return string([]byte{byte(n)})
	})
}

var octal = regexp.MustCompile(`\\[0-3][0-7]{2}`)

// MountPointsBelow returns the mount points below a directory, by their paths from there.
func MountPointsBelow(dir string) map[string]bool {
	points, prefix := map[string]bool{}, strings.TrimSuffix(RealPath(dir), "/")+"/"
	all, _ := ReadMounts(MountTable) // without /proc none is known
	for _, m := range all {
		if name, ok := strings.CutPrefix(m.Point, prefix); ok && name != "" {
			points[name] = true
		}
	}
	return points
}

// RealPath returns a path as the table would have it: from the root, and without symbolic links.
func RealPath(name string) string {
	if resolved, err := filepath.EvalSymlinks(name); err == nil {
		name = resolved
	}
	if cwd, err := syscall.Getwd(); err == nil && !filepath.IsAbs(name) { // $PWD may have links
		return filepath.Join(cwd, name)
	}
	return name
}
