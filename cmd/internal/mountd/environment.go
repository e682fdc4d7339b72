package mountd

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// successorEnv returns the environment of a successor and of a holder. Their dynamic loader must not search the mount,
// which waits for them, and links or bind mounts can lead there unseen. So it searches only where this process has found
// its libraries.
func successorEnv() []string {
	env := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "LD_") })
	if os.Getenv("LD_LIBRARY_PATH") != "" {
		maps, _ := os.ReadFile("/proc/self/maps")
		env = append(env, "LD_LIBRARY_PATH="+strings.Join(libraryDirs(string(maps)), ":"))
	}
	if !inForeground() {
		env = append(env, ReadyFD+"=none") // it has no parent to report to
	}
	return env
}

// libraryDirs returns the directories of the shared libraries in a text of /proc/PID/maps.
func libraryDirs(maps string) (dirs []string) {
	for line := range strings.Lines(maps) {
		if _, path, ok := strings.Cut(line, " /"); ok && strings.Contains(filepath.Base(path), ".so") {
			if dir := filepath.Dir("/" + path); !slices.Contains(dirs, dir) {
				dirs = append(dirs, dir)
			}
		}
	}
	return dirs
}
