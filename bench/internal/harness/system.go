package harness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"rfs"
)

// A System is a file system under test, with its store.
type System interface {
	// Mount mounts the file system for some clients, and returns their mount points.
	Mount(ctx context.Context, clients int) (dirs []string, err error)
	Unmount() error
	// Usage returns what the processes of the file system have used so far.
	Usage() (Usage, error)
	// Close unmounts and ends the file system; the caller removes its store.
	Close() error
}

// A Starter starts a file system below an empty directory.
type Starter struct {
	Name  string
	Start func(ctx context.Context, dir string) (System, error)
}

// Peers returns the other distributed file systems that can run here. It prints a line to progress for each that
// cannot.
func Peers(progress io.Writer) (list []Starter) {
	if CanRun("glusterd") {
		list = append(list, Starter{"GlusterFS 4+2", NewGluster})
	} else {
		fmt.Fprintln(progress, "GlusterFS is left out: it needs root and the package glusterfs-server")
	}
	if CanRun("mfsmaster", "mfschunkserver", "mfsmount", "ip") {
		list = append(list, Starter{"MooseFS x3", newMoose})
	} else {
		fmt.Fprintln(progress, "MooseFS is left out: it needs root and the packages moosefs-master, moosefs-chunkserver and moosefs-client")
	}
	return list
}

// Only returns the file systems that have one of the words in their names. Without words it returns all.
func Only(all []Starter, words []string) (list []Starter, _ error) {
	var names []string
	for _, s := range all {
		if names = append(names, s.Name); HasWord(s.Name, words) {
			list = append(list, s)
		}
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("no file system here has one of the words %q in its name; there are %s: %w", words, strings.Join(names, ", "), rfs.ErrInvalid)
	}
	return list, nil
}

// HasWord reports whether name contains one of the words, or words is empty. A match at the start of the name ignores
// case. Other matches are case-sensitive, so that "rfs" does not match "GlusterFS".
func HasWord(name string, words []string) bool {
	return len(words) == 0 || slices.ContainsFunc(words, func(w string) bool {
		return strings.Contains(name, w) || strings.HasPrefix(strings.ToLower(name), strings.ToLower(w))
	})
}

// Use starts the file system in a new directory below parent, calls do, and removes all of it again.
// An empty parent stands for memory.
func (st Starter) Use(ctx context.Context, parent string, do func(s System, dir string) error) (err error) {
	w, err := NewWorkdir(cmp.Or(parent, "/dev/shm"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, w.Close()) }()
	s, err := st.Start(ctx, w.Dir)
	if err != nil {
		return err
	}
	w.OnClose(s.Close)
	return do(s, w.Dir)
}

// Remount replaces the mounts of a file system by new ones, which have nothing in their caches.
func Remount(ctx context.Context, s System, clients int) (dirs []string, _ error) {
	if err := s.Unmount(); err != nil {
		return nil, err
	}
	return s.Mount(ctx, clients)
}

// FoldAfter is the time after a write within which rfs begins to fold its overlays.
const FoldAfter = 6 * time.Second

// Bare is a System that is a plain directory on an existing file system.
type Bare struct{ Dir string }

// NewBare returns the directory as it is.
func NewBare(_ context.Context, dir string) (System, error) { return Bare{dir}, nil }

func (m Bare) Mount(_ context.Context, clients int) ([]string, error) {
	return slices.Repeat([]string{m.Dir}, clients), nil
}
func (m Bare) Unmount() error        { return nil }
func (m Bare) Usage() (Usage, error) { return Usage{}, nil }
func (m Bare) Close() error          { return nil }
