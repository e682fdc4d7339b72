package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"strings"
	"sync"

	"rfs"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
	"rfs/transfer/internal/plan"
)

// Put copies local files to a path in rfs, and whole trees if recursive is true. If to is a directory, the copies go
// into it; otherwise it is the name of the copy. Put continues after a name fails.
func (c *Copier) Put(ctx context.Context, from []string, to string, recursive bool) (Result, error) {
	return (&copyRun{Copier: c, verb: "put", isPut: true, recursive: recursive}).run(ctx, from, to)
}

// Get is like Put, but copies from rfs to a local path. It creates that path's missing parent directories.
func (c *Copier) Get(ctx context.Context, from []string, to string, recursive bool) (Result, error) {
	return (&copyRun{Copier: c, verb: "get", recursive: recursive}).run(ctx, from, to)
}

// copyRun is a Put or a Get under way.
type copyRun struct {
	*Copier
	verb             string
	isPut, recursive bool
	src, dst         *access.Cluster // nil for a local side
	plan             *plan.Plan
	stop             context.CancelFunc

	mu      sync.Mutex // guards what follows, and the calls of Dropped
	result  Result
	failed  []error
	dropped map[string]bool
}

func (r *copyRun) run(outer context.Context, from []string, to string) (Result, error) {
	bind := context.WithCancel
	if r.FS != nil {
		files := access.NewCluster(r.FS, nil)
		if bind, r.src = r.FS.Bind, files; r.isPut {
			r.src, r.dst = nil, files
		}
	}
	ctx, stop := bind(outer)
	defer stop()
	r.stop, r.dropped, r.plan = stop, map[string]bool{}, plan.New(r.options())
	defer r.plan.Close()
	if err := r.addAll(ctx, from, to); err != nil {
		return Result{}, errors.Join(append(r.failed, err)...)
	}
	if len(from) > 1 {
		r.settleTwins(ctx)
	}
	r.plan.Copy(ctx, r.planning(r.copyFiles))
	r.plan.Finish(ctx)
	if len(r.failed) == 0 {
		return r.result, context.Cause(ctx)
	}
	return r.result, errors.Join(append(r.failed, outer.Err())...)
}

func (r *copyRun) options() plan.Options {
	o := plan.Options{LeavesDirs: !r.Archive, OpensDirs: true, Durable: r.isPut, Jobs: r.tokens(), Report: r.report, Skipped: serial(r.Skipped)}
	o.Keep = plan.Keep{
		Owners: access.KeepsOwners(), OnlyPermissions: !access.KeepsOwners() && !r.Archive,
		HardLinks: r.Archive, Specials: r.Archive, Ignored: []string{sumAttr, partAttr},
		Dropped: r.drop, Refused: func(s *plan.Step, key string, _ error) { r.drop(s, key) },
	}
	if !r.isPut { // a client caches more if it lists directories sequentially
		o.Jobs = 1
	}
	if !r.Archive { // a symbolic link must not replace a file
		o.Displaces = func(want, have *access.Facts) bool { return want.Kind() != attr.TypeLink && plan.Displaces(want, have) }
	}
	return o
}

// serial wraps skipped so that it is safe for concurrent use. It returns nil if skipped is nil.
func serial(skipped func(path, why string)) func(path, why string) {
	if skipped == nil {
		return nil
	}
	var mu sync.Mutex
	return func(path, why string) {
		mu.Lock()
		defer mu.Unlock()
		skipped(path, why)
	}
}

// addAll plans the copies of all sources. It changes nothing if one of them is missing.
func (r *copyRun) addAll(ctx context.Context, from []string, to string) error {
	if r.dst != nil {
		to = cmp.Or(to, "/")
	}
	there, err := plan.Stat(ctx, r.dst, to)
	if err != nil && !access.IsMissing(err) {
		return fmt.Errorf("%s to %s: %w", r.verb, to, plan.Plain(err))
	} else if len(from) > 1 && !there.IsDir() {
		return fmt.Errorf("%s to %s: %w: several files need an existing directory: %s", r.verb, to, rfs.ErrNotDir, r.mkdir(to))
	}
	byName := map[string]*plan.Step{}
	for _, source := range from {
		top, err := r.top(ctx, source, to, there.IsDir())
		if err != nil {
			return fmt.Errorf("%s %s: %w", r.verb, source, err)
		}
		switch other := byName[top.Target]; {
		case other == nil || other.Want.ID != top.Want.ID && other.Want.IsDir() && top.Want.IsDir():
			byName[top.Target], err = top, r.plan.Add(ctx, top)
		case other.Want.ID != top.Want.ID:
			err = wouldReplace(other)
		}
		if err != nil {
			return fmt.Errorf("%s %s: %w", r.verb, source, err)
		}
	}
	return nil
}

// settleTwins handles files from different sources that have the same destination, and might thus share a part file.
// The last source wins, as with cp. With Archive the later file fails instead, because the hard links of the earlier
// one would get its content.
func (r *copyRun) settleTwins(ctx context.Context) {
	taken := map[string]*plan.Step{}
	for _, s := range plan.Select(r.plan.Steps, func(s *plan.Step) bool { return s.Want.Exists() && !s.Want.IsDir() }) {
		if other := taken[s.Dst()]; other != nil && r.Archive {
			r.plan.Done(ctx, s, wouldReplace(other))
			continue
		} else if other != nil {
			if other.Passed = true; r.Skipped != nil {
				r.Skipped(other.From.Show(other.Src()), "overridden by "+s.From.Show(s.Src()))
			}
		}
		taken[s.Dst()] = s
	}
}

func wouldReplace(other *plan.Step) error {
	return fmt.Errorf("it would replace the copy of %s: copy it under another name: %w", other.From.Show(other.Src()), rfs.ErrExist)
}

// mkdir returns the command that makes a directory of the destination.
func (r *copyRun) mkdir(dir string) string {
	if r.dst != nil {
		return "rfs mkdir " + dir
	}
	return "mkdir " + dir
}

// top returns the top step for a source. If into is true, to is the directory that receives the copy.
func (r *copyRun) top(ctx context.Context, from, to string, into bool) (*plan.Step, error) {
	if r.src != nil && !path.IsAbs(from) {
		from = "/" + from
	}
	top, _, err := r.plan.Named(ctx, r.src, from, true)
	switch {
	case err != nil:
		return nil, plan.Plain(err)
	case top.Want.IsDir() && !r.recursive:
		return nil, fmt.Errorf("%w: give -r to copy it and everything below it", rfs.ErrIsDir)
	case !top.Want.IsDir() && !into && strings.HasSuffix(to, "/"):
		return nil, fmt.Errorf("%s: %w: %s", to, rfs.ErrNotDir, r.mkdir(to))
	}
	dir, name := plan.Split(to)
	if into { // the content of "/", "." and ".." goes into the directory itself
		dir = to
		_, name = plan.Split(path.Clean("/" + from))
	} else if !r.isPut {
		if err := os.MkdirAll(dir, 0o777); err != nil {
			return nil, err
		}
	}
	dst, err := r.plan.Open(ctx, r.dst, dir)
	if err != nil {
		return nil, err
	}
	return top, top.Into(ctx, dst, name)
}

// mostFailures is the number of failed names after which a Put or a Get gives up.
const mostFailures = 100

func (r *copyRun) report(s *plan.Step) {
	if s.Err == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failed = append(r.failed, fmt.Errorf("%s %s to %s: %w", r.verb, s.From.Show(s.Src()), s.To.Show(s.Dst()), plan.Plain(s.Err)))
	if len(r.failed) == mostFailures {
		r.failed = append(r.failed, errors.New("too many names have failed; the same command copies the rest"))
		r.stop()
	} else if isOutage(s.Err) || errors.Is(s.Err, rfs.ErrSessionLost) {
		r.stop()
	}
}

func (r *copyRun) drop(s *plan.Step, key string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.dropped[key] && r.Dropped != nil {
		r.Dropped(s.From.Show(s.Src()), key)
	}
	r.dropped[key] = true
}
