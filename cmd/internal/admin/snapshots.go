package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/cli"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transfer"
)

// Snapshots is the result of `rfs snapshot ls` for a path. It describes the whole account that contains the path.
type Snapshots struct {
	PathText
	Account rfs.InodeID `json:"account"`
	Top     string      `json:"top"` // the path of the account's directory
	All     []Snapshot  `json:"snapshots"`
	Every   float64     `json:"every_seconds"`
	Keep    uint32      `json:"keep"`
	Held    int64       `json:"held_bytes"`
	Bound   int64       `json:"max_held_bytes"` // 0: none
	Failed  string      `json:"failed,omitempty"`
	Failure string      `json:"failure,omitempty"`
	Policy  Policy      `json:"policy"`
	Evicted []Eviction  `json:"evicted"` // recent evictions, oldest first
}

// An Eviction records that a snapshot was removed because its account's snapshots took too much space.
type Eviction struct {
	Name   string    `json:"name"`
	Time   time.Time `json:"time"`
	Reason string    `json:"reason"` // over_bound, grace_over or short_of_space
	Held   int64     `json:"held_bytes"`
	Bound  int64     `json:"max_held_bytes"`
}

// A Snapshot is a line of `rfs snapshot ls`. Snapshots of the root have no counts of files and bytes.
type Snapshot struct {
	Name      string    `json:"name"`
	Raw       []byte    `json:"name_base64,omitempty"` // if the name is not UTF-8
	Time      time.Time `json:"time"`
	Ready     bool      `json:"ready"`
	Scheduled bool      `json:"scheduled"`
	Files     int64     `json:"files"`
	Bytes     int64     `json:"bytes"`
	// SparedUntil is the end of a grace period, in which the snapshot stays although its account's snapshots exceed
	// their limit.
	SparedUntil time.Time `json:"spared_until,omitzero"`
}

// SnapshotOf converts a snapshot.
func SnapshotOf(s *metapb.Snapshot) Snapshot {
	name := pathText(string(s.GetName()))
	return Snapshot{name.Path, name.Bytes, time.Unix(0, s.GetTime()), s.GetReady(), s.GetScheduled(), s.GetFiles(), s.GetBytes(), time.Time{}}
}

// ListSnapshots returns the snapshots of the account that contains the scope.
func ListSnapshots(ctx context.Context, p *subtree.Scope) (Snapshots, error) {
	set, way, err := p.Snapshots(ctx)
	s := Snapshots{
		PathText: pathText(p.Path), Account: rfs.InodeID(set.GetAccount()), Top: path.Clean(dirOf(p) + strings.Repeat("/..", len(way))), All: []Snapshot{},
		Every: time.Duration(set.GetRule().GetEvery()).Seconds(), Keep: set.GetRule().GetKeep(), Held: set.GetHeld(), Bound: set.GetBound(),
		Failed: string(set.GetFailed()), Failure: set.GetFailure(), Policy: policyOf(set.GetPolicy()), Evicted: []Eviction{},
	}
	for _, x := range set.GetAll() {
		line := SnapshotOf(x)
		if x.GetSpared() != 0 && !s.Policy.Protect {
			line.SparedUntil = time.Unix(0, x.GetSpared()+set.GetPolicy().GetGrace())
		}
		s.All = append(s.All, line)
	}
	for _, x := range set.GetEvictions() {
		reason := strings.ToLower(x.GetReason().String())
		s.Evicted = append(s.Evicted, Eviction{pathText(string(x.GetName())).Path, time.Unix(0, x.GetTime()), reason, x.GetHeld(), x.GetBound()})
	}
	return s, err
}

// dirOf returns the path of the scope's directory.
func dirOf(p *subtree.Scope) string {
	dir := p.Path
	for range p.Below {
		dir, _ = path.Split(strings.TrimRight(dir, "/"))
	}
	return cmp.Or(dir, ".")
}

// Show prints a table of the snapshots, their schedule and limits, and the recent evictions.
func (s *Snapshots) Show(w io.Writer) {
	if len(s.All) == 0 {
		fmt.Fprintf(w, "%s has no snapshots.\n", cli.Name(s.Top))
	} else {
		t := cli.Table(w, "snapshot of "+cli.Name(s.Top), "time", "files", "size", "made")
		for _, x := range s.All {
			row := []any{cli.Name(x.Name), x.Time.Format(time.DateTime), x.Files, cli.Bytes(x.Bytes), map[bool]string{true: "by schedule", false: "by hand"}[x.Scheduled]}
			if x.Files == 0 {
				row[2], row[3] = "-", "-"
			}
			if !x.Ready {
				row[4] = "not yet"
			}
			t.AppendRow(row)
		}
		t.Render()
	}
	s.ShowRule(w)
	besides := map[string]string{"grace_over": ", and its time of grace was over", "short_of_space": ", and the cluster was short of space"}
	for _, x := range s.Evicted {
		fmt.Fprintf(w, "%s was removed at %s: snapshots held %s of %s%s.\n",
			cli.Name(x.Name), x.Time.Format(time.DateTime), cli.Bytes(x.Held), cli.Bytes(x.Bound), besides[x.Reason])
	}
}

// ShowRule prints the schedule, the bytes that the snapshots hold, and the last failure.
func (s *Snapshots) ShowRule(w io.Writer) {
	if s.Every > 0 {
		fmt.Fprintf(w, "The schedule makes a snapshot every %s, and keeps the last %d.\n", inDays(s.Every), s.Keep)
	} else {
		fmt.Fprintln(w, "No schedule makes snapshots.")
	}
	if s.Bound > 0 {
		fmt.Fprintf(w, "Snapshots hold %s that no file has any more. Above %s the oldest are removed.\n", cli.Bytes(s.Held), cli.Bytes(s.Bound))
	} else {
		fmt.Fprintf(w, "Snapshots hold %s that no file has any more, without a bound.\n", cli.Bytes(s.Held))
	}
	switch i := slices.IndexFunc(s.All, func(x Snapshot) bool { return !x.SparedUntil.IsZero() }); {
	case s.Policy.Protect:
		fmt.Fprintln(w, "They are protected: only an admin or the schedule removes them, or a bound when the cluster is short of space.")
	case i >= 0:
		fmt.Fprintf(w, "They hold too much: %s stays until %s, unless the cluster is short of space. Restore what you need by then.\n",
			cli.Name(s.All[i].Name), s.All[i].SparedUntil.Format(time.DateTime))
	case s.Bound > 0 && s.Policy.Grace > 0:
		fmt.Fprintf(w, "The newest then stays for %s, unless the cluster is short of space.\n", inDays(s.Policy.Grace))
	}
	if s.Failure != "" {
		fmt.Fprintf(w, "The last snapshot, %s, has failed: %s.\n", cli.Name(s.Failed), s.Failure)
	}
}

// A Change is a line of `rfs snapshot diff`, or of what `rfs clone` and `rfs snapshot restore` do.
type Change struct {
	Change string `json:"change"`
	PathText
	From  *PathText   `json:"from,omitempty"` // the old path, for a rename
	Inode rfs.InodeID `json:"inode,omitempty"`
	Type  string      `json:"type"`
	Size  int64       `json:"size"`
	Why   string      `json:"why,omitempty"` // the reason, for a failure
}

// Diff returns the changes in a scope between the snapshots from and to. An empty to stands for the present state.
func (s *Search) Diff(ctx context.Context, p *subtree.Scope, from, to string) ([]Change, error) {
	if err := p.Itself(); err != nil {
		return nil, err
	}
	s.Counter.Begin("changes scanned", 0)
	found, err := p.Changes(ctx, from, to, s.Counter.Add)
	all := make([]Change, len(found))
	for i, d := range found {
		all[i] = Change{Change: strings.ToLower(d.GetKind().String()), Inode: rfs.InodeID(d.GetInode()), Type: typeName(d.GetMode() & attr.TypeMask), Size: d.GetSize()}
		if name := string(d.GetPath()); name == "." {
			all[i].PathText = pathText(p.Path)
		} else if name != "" {
			all[i].PathText = pathText(p.Name(name))
		}
		if d.From != nil {
			all[i].Change, all[i].From = "renamed", new(pathText(p.Name(string(d.From))))
		}
	}
	return all, err
}

// ShowChanges prints a line for each change. If zero is true, it prints only the paths, each followed by a zero byte.
func ShowChanges(w io.Writer, all []Change, zero bool) {
	var names []string
	for _, c := range all {
		name := cli.Name(c.Path)
		switch {
		case zero && c.Path != "":
			names = append(names, c.Path)
		case zero:
		case c.Path == "":
			fmt.Fprintf(w, "%-10s  inode %d, whose name is not known: find -inum in the snapshot shows it\n", c.Change, c.Inode)
		case c.From != nil:
			fmt.Fprintf(w, "%-10s  %s -> %s\n", c.Change, cli.Name(c.From.Path), name)
		case c.Type == typeName(attr.TypeDir):
			fmt.Fprintf(w, "%-10s  %s/\n", c.Change, strings.TrimSuffix(name, "/"))
		default:
			fmt.Fprintf(w, "%-10s  %s\n", c.Change, name)
		}
	}
	ShowZero(w, names)
}

// ShowZero prints names without escaping, each followed by a zero byte.
func ShowZero(w io.Writer, names []string) {
	if raw, _ := cli.Raw(w); len(names) > 0 {
		fmt.Fprint(raw, strings.Join(names, "\x00"), "\x00")
	}
}

// Cloned is the result of `rfs clone` or `rfs snapshot restore` for a path.
type Cloned struct {
	PathText
	Snapshot string   `json:"snapshot,omitempty"`
	Tally             // the names that were created or changed
	Removed  int      `json:"removed"`
	Kept     int      `json:"kept"` // names that the source lacks
	Changes  []Change `json:"changes,omitempty"`
	Failed   []Change `json:"failed"`
}

// A Cloner runs the clones of a command, and shows their progress.
type Cloner struct {
	FS            *client.FS // nil: paths are local
	Open          subtree.Opener
	Jobs          int
	DryRun, Quiet bool
	List          bool // list each change in the result
	Progress      io.Writer

	last *transfer.Cloning // the Cloning of the previous source
}

// Clone is `rfs clone` for one source.
func (c *Cloner) Clone(ctx context.Context, from, to string, recursive bool) (Cloned, error) {
	// Both paths must be on rfs, or the clone would be a plain copy.
	for _, name := range []string{from, to} {
		if p, err := c.Open.Nearest(ctx, name, name == to || !recursive); errors.Is(err, control.ErrNotMounted) {
			return Cloned{}, fmt.Errorf("%s is %w", cli.Name(name), err)
		} else if err == nil {
			p.Close()
		}
	}
	return c.run(ctx, from, func(t *transfer.Cloning) error {
		t.After = c.last
		err := t.PlanClone(ctx, from, to, recursive)
		if t.After = nil; err == nil {
			c.last = t
		}
		return err
	})
}

// Restore returns a path to its state in the snapshot that subtree.Choose selects. If remove is true, it also removes
// the names that were added since, except in nested accounts, which the snapshot does not cover.
func (c *Cloner) Restore(ctx context.Context, name string, asOf time.Time, at string, remove bool) (Cloned, error) {
	p, err := c.Open.Nearest(ctx, at, false)
	if err != nil {
		return Cloned{}, err
	}
	defer p.Close()
	set, way, err := p.Snapshots(ctx)
	if err != nil {
		return Cloned{}, err
	}
	s, err := subtree.Choose(set, name, asOf)
	if err != nil {
		return Cloned{}, err
	}
	if c.FS == nil && len(p.Below) == 0 && len(way) > 0 && isClosedDir(at) { // begin in its parent
		p.Below, way = way[len(way)-1:], way[:len(way)-1]
	}
	from, err := c.snapshotDir(ctx, dirOf(p)+strings.Repeat("/..", len(way)), set, s)
	if err != nil {
		return Cloned{}, err
	}
	for _, name := range way {
		from += "/" + string(name)
	}
	var below []string
	for _, name := range p.Below {
		below = append(below, string(name))
	}
	var removes func(string) (bool, error)
	if remove {
		removes = func(string) (bool, error) { return true, nil } // the plan leaves other accounts out
	}
	r, err := c.run(ctx, at, func(t *transfer.Cloning) error {
		err := t.PlanRestore(ctx, from, dirOf(p), below, removes)
		if cli.ExitCode(err) == cli.ExitNotFound {
			return notFound("the snapshot %q does not have it: `rfs snapshot diff` shows renames", s.GetName())
		}
		return err
	})
	r.Snapshot = string(s.GetName())
	return r, err
}

// isClosedDir reports whether the last name of a local path is a directory that the user may not enter.
func isClosedDir(name string) bool {
	info, err := os.Lstat(strings.TrimRight(name, "/"))
	_, inside := os.Lstat(name + "/..")
	return err == nil && info.IsDir() && errors.Is(inside, syscall.EACCES)
}

// snapshotDir returns the path of a snapshot of the account at top. It tries both names of the snapshot directory,
// because a real directory may hide one of them.
func (c *Cloner) snapshotDir(ctx context.Context, top string, set *metapb.SnapshotSet, s *metapb.Snapshot) (string, error) {
	var denied error
	for _, way := range []string{attr.SnapshotsDir, attr.OtherSnapshotsDir} {
		dir := top + "/" + way + "/" + string(s.GetName())
		ino, err := c.inodeOf(ctx, dir)
		if ino == attr.InSnapshot(s.GetTag(), rfs.InodeID(set.GetAccount())) {
			return dir, nil
		} else if cli.ExitCode(err) != cli.ExitNotFound {
			denied = cmp.Or(denied, err)
		}
	}
	return "", cmp.Or(denied, fmt.Errorf("%s has no %s: use a mount that shows the whole directory of the quota", cli.Name(path.Clean(top)), attr.SnapshotsDir))
}

func (c *Cloner) inodeOf(ctx context.Context, name string) (rfs.InodeID, error) {
	if c.FS != nil {
		a, err := c.FS.Walk(ctx, name)
		return a.Inode, err
	}
	info, err := os.Stat(name)
	if err != nil {
		return 0, err
	}
	return rfs.InodeID(info.Sys().(*syscall.Stat_t).Ino), nil
}

// run plans and carries out a clone. It repeats that as long as restoring a directory's mode gives the user access to
// more files.
func (c *Cloner) run(ctx context.Context, name string, plan func(*transfer.Cloning) error) (Cloned, error) {
	r := Cloned{PathText: pathText(name)}
	for {
		before := r.Failed
		all, kept, err := c.runOnce(ctx, plan)
		if err != nil {
			return Cloned{}, err
		}
		r.add(all, c.List || c.DryRun)
		if r.Kept = kept; c.DryRun || !opensDirs(all) || slices.EqualFunc(before, r.Failed, func(a, b Change) bool { return a.Path == b.Path }) {
			return r, nil
		}
	}
}

// opensDirs reports whether another run may get further: this one has changed a directory's attributes, and was
// denied access to some name.
func opensDirs(all []transfer.Change) bool {
	return slices.ContainsFunc(all, func(x transfer.Change) bool { return x.Action == "attributes" && x.Mode&attr.TypeMask == attr.TypeDir }) &&
		slices.ContainsFunc(all, func(x transfer.Change) bool { return errors.Is(x.Err, syscall.EACCES) })
}

func (c *Cloner) runOnce(ctx context.Context, plan func(*transfer.Cloning) error) (all []transfer.Change, kept int, _ error) {
	counter := NewCounter(c.Progress, "names scanned", c.Quiet)
	t := &transfer.Cloning{Scanned: func() { counter.Add(1) }}
	t.Skipped = (&Progress{out: c.Progress, bars: counter.bars}).PassedOver
	if c.FS != nil {
		t.FS = resume.New(c.FS, false, func(rfs.InodeID) {}, slog.New(slog.DiscardHandler))
		defer t.FS.Stop()
	}
	defer t.Close()
	err := plan(t)
	if counter.End(); err == nil && !c.DryRun {
		p := NewProgress(c.Progress, "files", c.Quiet)
		err = t.Run(ctx, &transfer.Copier{Jobs: c.Jobs, Planned: p.Planned, Moved: p.Moved})
		p.End(err)
	}
	all, kept = t.Changes()
	return all, kept, err
}

// add counts the changes of a run. Its failures replace the earlier ones.
func (r *Cloned) add(all []transfer.Change, list bool) {
	r.Failed = []Change{}
	for _, x := range all {
		change := Change{Change: cmp.Or(x.Action, "failed"), PathText: pathText(x.Path), Type: typeName(x.Mode & attr.TypeMask), Size: x.Size}
		switch {
		case x.Err != nil:
			change.Why = Plain(x.Err).Error()
			r.Failed = append(r.Failed, change)
			continue
		case x.Action == "remove":
			r.Removed++
		default:
			r.Tally = Tally{r.Names + 1, r.Tally.Bytes + x.Size}
		}
		if list {
			r.Changes = append(r.Changes, change)
		}
	}
}
