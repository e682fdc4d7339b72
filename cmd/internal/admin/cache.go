package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"rfs/cmd/internal/reach"
	"rfs/internal/base/parallel"
	"rfs/internal/cli"
	"rfs/internal/diskcache"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/access"
)

// CacheStatus describes the disk cache of the mount that contains Path.
type CacheStatus struct {
	Path string `json:"path"`
	diskcache.Status
}

// Caches returns the cache status of the mounts that contain the paths. Without paths it covers all mounts with a
// cache.
func (m *Mounts) Caches(ctx context.Context, paths []string) ([]CacheStatus, error) {
	return m.askCaches(ctx, "cache status", paths, (*control.Handle).Cache)
}

// DropCaches empties the caches that Caches finds, and returns their status from before.
func (m *Mounts) DropCaches(ctx context.Context, paths []string) ([]CacheStatus, error) {
	return m.askCaches(ctx, "cache drop", paths, func(p *control.Handle) (diskcache.Status, error) {
		s, err := p.Cache()
		if err != nil {
			return s, err
		}
		dropped, err := p.DropCache()
		if errors.Is(err, unix.EPERM) {
			err = fmt.Errorf("%w: only root and the user of the mount can empty its cache", err)
		} else if err != nil && s.Problem != "" {
			err = errors.New(s.Problem)
		}
		return dropped, err
	})
}

func (m *Mounts) askCaches(ctx context.Context, command string, paths []string, ask func(*control.Handle) (diskcache.Status, error)) (all []CacheStatus, err error) {
	named := len(paths) > 0
	if !named {
		paths = m.Points
	}
	for _, path := range paths {
		one, failed := askAt(ctx, m, path, true, func(p *control.Handle) ([]CacheStatus, error) {
			s, err := ask(p)
			return []CacheStatus{{path, s}}, err
		})
		passed := slices.ContainsFunc([]error{control.ErrNoCache, control.ErrOldMount, control.ErrNotMounted, unix.EACCES, os.ErrNotExist}, func(e error) bool { return errors.Is(failed, e) })
		switch {
		case failed == nil && (named || !slices.ContainsFunc(all, func(s CacheStatus) bool { return s.Dir == one[0].Dir && s.Problem == one[0].Problem })):
			// A bind mount shows the same cache again, so list each cache once.
			all = append(all, one...)
		case failed != nil && (named || !passed):
			err = errors.Join(err, fmt.Errorf("%s %w", command, failed))
		}
	}
	if len(all) == 0 {
		err = cmp.Or(err, notFound("%s: this node has no mount with a cache that you may read: mount with -o cache_dir=DIR,cache_size=SIZE", command))
	}
	return all, err
}

// ShowCaches prints a line for each cache, and their problems.
func ShowCaches(w io.Writer, all []CacheStatus) {
	t := cli.Table(w, "mount", "cache", "used", "size", "pieces", "hit", "missed", "evicted", "damaged")
	for _, s := range all {
		t.AppendRow([]any{cli.Name(s.Path), cli.Name(s.Dir), cli.Bytes(s.Used), cli.Bytes(s.Size), s.Pieces, cli.Bytes(s.Hit), cli.Bytes(s.Missed), s.Evicted, s.Damaged})
	}
	t.Render()
	for _, s := range all {
		if s.Problem != "" {
			fmt.Fprintf(w, "%s: %s\n", cli.Name(s.Path), cli.Name(s.Problem))
		}
	}
}

// ShowDropped prints what each cache had.
func ShowDropped(w io.Writer, all []CacheStatus) {
	for _, s := range all {
		fmt.Fprintf(w, "%s: dropped %s, %s\n", cli.Name(s.Path), cli.Count(s.Pieces, "piece"), cli.Bytes(s.Used))
	}
}

// Warmed counts the files that Warm has found, and their bytes.
type Warmed struct {
	Files  int   `json:"files"`
	Bytes  int64 `json:"bytes"`
	Cached int64 `json:"cached_bytes"`
}

// ShowWarmed prints the counts.
func ShowWarmed(w io.Writer, r Warmed) {
	fmt.Fprintf(w, "%s, %s of %s in the cache\n", cli.Count(r.Files, "file"), cli.Bytes(r.Cached), cli.Bytes(r.Bytes))
}

// A warming is one run of Warm.
type warming struct {
	progress *Progress
	avail    map[string]int64 // remaining space in each cache, by cache directory
	walker   reach.Walker
	steps    []warmStep
	planned  int64 // the bytes of all planned steps

	mu sync.Mutex // guards all below
	Warmed
	failures int
	named    map[string]bool // the paths that are left out
}

// A warmStep is one request to a mount.
type warmStep struct {
	at         *control.Handle
	name, path string // as in reach.Entry
	off, n     int64
}

// Warm reads the files at and below the paths into the caches of their mounts, as far as they fit. It runs up to jobs
// requests at a time, and continues after a file fails. It returns an error unless everything was cached.
func (m *Mounts) Warm(ctx context.Context, paths []string, jobs int, progress *Progress) (Warmed, error) {
	w := &warming{progress: progress, avail: map[string]int64{}, named: map[string]bool{}}
	w.walker.Skip = w.skip
	for _, path := range paths {
		p, err := access.LeaveBehind(ctx, 0, func() (*control.Handle, error) { return w.plan(ctx, path) })
		if err != nil {
			return Warmed{}, fmt.Errorf("cache warm %s: %w", cli.Name(path), err)
		}
		defer p.Close()
	}
	progress.Planned(w.Files, w.planned)
	err := parallel.For(len(w.steps), jobs, func(i int) error {
		s := w.steps[i]
		kept, err := access.LeaveBehind(ctx, m.Timeout, func() (int64, error) { return s.at.Warm(s.path, s.off, s.n) })
		if ctx.Err() != nil {
			return ctx.Err()
		}
		w.note(s, kept, err)
		return nil
	})
	if err != nil {
		return Warmed{}, err
	}
	return w.Warmed, w.verdict()
}

// plan adds the steps for the files at and below a path.
func (w *warming) plan(ctx context.Context, path string) (*control.Handle, error) {
	p, err := (&control.Client{Answered: func() {}}).Open(path, true)
	if err != nil {
		return nil, err
	}
	s, err := p.Cache()
	if err == nil && s.Problem != "" {
		w.progress.Printf("rfs: cache warm: %s", cli.Name(s.Problem))
	}
	if err != nil {
		p.Close()
		return nil, err
	}
	if _, known := w.avail[s.Dir]; !known {
		// Leave 10% free: the cache evicts in large steps, which must not hit what was just warmed.
		w.avail[s.Dir] = s.Size - s.Size/10
	}
	w.walker.Visit = func(e reach.Entry) error {
		if !e.IsDir {
			w.add(p, s.Dir, e)
		}
		return nil
	}
	w.walker.Walk(ctx, path)
	return p, nil
}

// add adds the steps for the pieces of a file that the cache has space for.
func (w *warming) add(p *control.Handle, cache string, e reach.Entry) {
	size := e.Size
	w.Files, w.Bytes = w.Files+1, w.Bytes+size
	var end int64
	for end < size {
		n := min(size-end, diskcache.MaxPiece)
		if w.avail[cache] < diskcache.Cost(int(n)) {
			w.skip(e.Name, errNoSpace)
			break
		}
		w.avail[cache], end = w.avail[cache]-diskcache.Cost(int(n)), end+n
	}
	for off := int64(0); off < end; off += control.WarmStep {
		w.steps = append(w.steps, warmStep{p, e.Name, e.Path, off, min(end-off, control.WarmStep)})
	}
	if w.planned += end; end == 0 {
		w.progress.Moved(1, 0)
	}
}

func (w *warming) note(s warmStep, kept int64, err error) {
	if err != nil {
		w.skip(s.name, err)
	} else if kept < s.n {
		w.skip(s.name, errNotKept)
	}
	if w.progress.Moved(0, s.n); s.off == 0 {
		w.progress.Moved(1, 0)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.Cached += kept
}

// These errors do not count as failures of a file. Warm's final error reports the missing bytes instead.
var (
	errNoSpace = errors.New("it does not fit")
	errNotKept = errors.New("it is being written, or the cache has not kept it")
)

// skip reports that a path was not cached completely. It reports each path only once.
func (w *warming) skip(path string, why error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.named[path] {
		return
	}
	if w.named[path] = true; !reach.Harmless(why) && !errors.Is(why, errNoSpace) && !errors.Is(why, errNotKept) {
		w.failures++
	}
	w.progress.Printf("rfs: cache warm %s: %v", cli.Name(path), why)
}

func (w *warming) verdict() error {
	switch {
	case w.failures > 0:
		return fmt.Errorf("cache warm: %s could not be read", cli.Count(w.failures, "path"))
	case w.Cached < w.planned:
		return fmt.Errorf(`cache warm: %s are left out: their files are being written, or "rfs cache status" shows a problem`, cli.Bytes(w.Bytes-w.Cached))
	case w.planned < w.Bytes:
		return fmt.Errorf("cache warm: %s do not fit: raise cache_size, or warm less", cli.Bytes(w.Bytes-w.planned))
	case w.Files == 0 && len(w.named) > 0:
		return errors.New("cache warm: all is left out: name files that lie on the mount")
	}
	return nil
}
