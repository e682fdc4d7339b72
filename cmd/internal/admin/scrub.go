package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/node/health"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport/wire"
)

// ScrubStatus is the progress of a target's scrub.
type ScrubStatus struct {
	Target string       `json:"target"` // node/target
	ID     rfs.TargetID `json:"id"`
	// Running is true during a pass that an admin has requested. Routine passes run slowly all the time, and do not
	// set it.
	Running  bool       `json:"running"`
	Late     bool       `json:"late"`               // the pass takes longer than storage.scrub_every
	LastEnd  *time.Time `json:"last_end,omitempty"` // end of the last complete pass
	Begun    *time.Time `json:"begun,omitempty"`
	Ended    *time.Time `json:"ended,omitempty"` // missing while the pass is under way
	Blocks   int64      `json:"blocks"`          // blocks of 4 KiB that were checked
	Checked  int64      `json:"checked"`         // bytes
	Stored   int64      `json:"stored"`          // bytes
	Bad      int64      `json:"bad"`             // shards found bad
	Repaired int64      `json:"repaired"`        // bad shards that were repaired
	// Found lists the most recent bad or missing shards of this pass, and shards from earlier passes that are still
	// bad. With --report it also lists the repaired shards of earlier passes.
	Found []ScrubFinding `json:"found"`
	Error string         `json:"error,omitempty"` // the reason for having no answer

	err error
}

// ScrubFinding is a shard that was found bad.
type ScrubFinding struct {
	// Path is the path of the shard's file. It is missing if NameFiles cannot find the file, or the file has several
	// hard links.
	Path     string      `json:"path,omitempty"`
	Inode    rfs.InodeID `json:"inode"`
	Stripe   uint32      `json:"stripe"`
	Shard    uint8       `json:"shard"`
	At       time.Time   `json:"at"`
	Repaired bool        `json:"repaired"`
}

// Scrub starts a pass on the named targets, or on all targets if names is empty, and returns their status. If report
// is true, it starts nothing, and returns all findings that the targets remember.
func Scrub(ctx context.Context, cl *node.Cluster, names []string, report bool) ([]ScrubStatus, *placement.Map, error) {
	m, err := cl.Meta.RefreshMap(ctx)
	if err != nil {
		return nil, nil, err
	}
	ids, err := targetsNamed(m, names)
	if err != nil {
		return nil, nil, err
	}
	answers := cl.Scrubs(ctx, m, !report, ids...)
	list := scrubsOf(m, ids, answers, nil)
	for i := range list {
		if report {
			list[i].Found = findings(answers[i].Found, time.Time{})
		}
	}
	return list, m, nil
}

// targetsNamed returns the targets with the given names, or all.
func targetsNamed(m *placement.Map, names []string) (ids []rfs.TargetID, err error) {
	for _, name := range names {
		t, err := FindTarget(m, name)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(ids, t.ID) {
			ids = append(ids, t.ID)
		}
	}
	if len(names) == 0 {
		for _, t := range m.Targets {
			ids = append(ids, t.ID)
		}
		label := m.TargetNames()
		slices.SortFunc(ids, func(a, b rfs.TargetID) int { return cmp.Compare(label[a], label[b]) })
	}
	return ids, nil
}

// scrubsOf converts the targets' answers for display. since, if not nil, holds the pass that the caller is waiting for
// on each target. Once that pass or a later one has ended, scrubsOf reports the ended pass instead of the current one.
func scrubsOf(m *placement.Map, ids []rfs.TargetID, answers []node.TargetScrub, since []ScrubStatus) []ScrubStatus {
	list, label := make([]ScrubStatus, len(ids)), targetLabels(m)
	for i, r := range answers {
		s := &list[i]
		*s = ScrubStatus{Target: label(ids[i]), ID: ids[i], err: r.Err, Found: []ScrubFinding{}}
		if r.Err != nil {
			s.Error = r.Err.Error()
			continue
		}
		p := r.Pass
		if since != nil && since[i].Begun != nil && !r.Last.Begun.Before(*since[i].Begun) {
			p = r.Last
			s.Ended = &p.Ended
		}
		if !r.Last.Ended.IsZero() {
			s.LastEnd = &r.Last.Ended
		}
		s.Begun, s.Running, s.Late, s.Stored = &p.Begun, r.Asked && s.Ended == nil, r.Late, r.Stored
		s.Blocks, s.Checked, s.Bad, s.Repaired = p.Blocks, p.Space, p.Bad, p.Repaired
		s.Found = findings(r.Found, p.Begun)
	}
	return list
}

// findings returns the shards that were found bad since a time, and those that are still bad.
func findings(found []wire.ScrubFinding, since time.Time) []ScrubFinding {
	list := []ScrubFinding{}
	for _, f := range found {
		if !f.Repaired || !f.At.Before(since) {
			list = append(list, ScrubFinding{Inode: f.Key.Inode, Stripe: f.Key.Stripe, Shard: f.Key.Shard, At: f.At, Repaired: f.Repaired})
		}
	}
	return list
}

const (
	scrubPoll    = 500 * time.Millisecond
	scrubSilence = time.Minute // how long to wait for a target that does not answer
)

// WaitForScrubs waits until the passes in list have ended, and replaces each entry with its result. A silent target
// gets some time to return, because it resumes its pass after a restart.
func WaitForScrubs(ctx context.Context, cl *node.Cluster, m *placement.Map, list []ScrubStatus, p *Progress) error {
	begun, heard := slices.Clone(list), slices.Repeat([]time.Time{time.Now()}, len(list))
	planned := int64(0)
	for {
		var ask []rfs.TargetID
		var at []int
		var since []ScrubStatus
		done, total := int64(0), int64(0)
		for i, s := range list {
			if s.Begun != nil && s.Ended == nil && s.err == nil {
				ask, at, since = append(ask, s.ID), append(at, i), append(since, begun[i])
			}
			if done, total = done+s.Checked, total+max(s.Stored, s.Checked); s.Ended != nil {
				done += max(s.Stored-s.Checked, 0)
			}
		}
		if planned == 0 {
			planned = total
			p.Planned(len(list), total)
		}
		p.done.Store(int64(len(list) - len(ask)))
		p.setDone(min(done, planned), planned)
		if len(ask) == 0 {
			return nil
		}
		if !pause.For(ctx, scrubPoll) {
			return context.Cause(ctx)
		}
		for j, s := range scrubsOf(m, ask, cl.Scrubs(ctx, m, false, ask...), since) {
			i := at[j]
			if s.err == nil {
				heard[i] = time.Now()
			} else if time.Since(heard[i]) < scrubSilence {
				continue
			}
			list[i] = s
		}
	}
}

// NameFiles fills in the paths of the files with bad shards. A target knows only a shard's object number, so this
// works only for a file that still uses the object with its own inode number. It does not find clones, snapshots or
// packed files.
func NameFiles(ctx context.Context, cl *node.Cluster, list []ScrubStatus) {
	ctx, cancel := context.WithTimeout(ctx, AskTimeout)
	defer cancel()
	inodes := map[rfs.InodeID]bool{}
	for _, s := range list {
		for _, f := range s.Found {
			inodes[f.Inode] = true
		}
	}
	maps.DeleteFunc(inodes, func(object rfs.InodeID, _ bool) bool { return hasLeft(ctx, cl, object) })
	paths := pathsOf(ctx, cl.Meta, inodes)
	for _, s := range list {
		for i := range s.Found {
			s.Found[i].Path = paths[s.Found[i].Inode]
		}
	}
}

// hasLeft reports whether the file is known to no longer use the object that has its inode number.
func hasLeft(ctx context.Context, cl *node.Cluster, ino rfs.InodeID) bool {
	a, err := cl.Meta.GetattrLazy(ctx, ino)
	if err != nil || a.Object() == ino {
		return false
	}
	all, upTo, _, err := cl.Meta.Extents(ctx, ino, 0)
	return err == nil && upTo >= a.Size && !slices.ContainsFunc(all, func(x attr.Extent) bool { return x.Object == ino })
}

// ScrubError returns an error for targets that did not answer, and for data that is still bad.
func ScrubError(list []ScrubStatus, ended bool) error {
	var errs []error
	for _, s := range list {
		switch {
		case s.err != nil:
			errs = append(errs, fmt.Errorf("target %s: %w", s.Target, s.err))
		case ended && s.Bad > s.Repaired:
			errs = append(errs, fmt.Errorf("target %s: %d bad shards are not repaired yet: start the targets that are down: %w", s.Target, s.Bad-s.Repaired, rfs.ErrCorrupt))
		}
	}
	return errors.Join(errs...)
}

// ShowScrubs prints a table of scrubs, and their findings.
func ShowScrubs(w io.Writer, list []ScrubStatus) {
	t := cli.Table(w, "target", "scrub", "checked", "stored", "bad", "repaired")
	for _, s := range list {
		state := "under way"
		switch {
		case s.err != nil:
			t.AppendRow([]any{s.Target, "not possible"})
			continue
		case s.Ended != nil:
			state = fmt.Sprintf("ended after %v", s.Ended.Sub(*s.Begun).Round(time.Second))
		}
		t.AppendRow([]any{s.Target, state, cli.Bytes(s.Checked), cli.Bytes(s.Stored), s.Bad, s.Repaired})
	}
	t.Render()
	for _, s := range list {
		for _, f := range s.Found {
			fmt.Fprintf(w, "%s: %s\n", s.Target, f)
		}
		if more := s.Bad - int64(len(s.Found)); more > 0 {
			fmt.Fprintf(w, "%s: %d more shards were bad; a target remembers the last %d\n", s.Target, more, len(s.Found))
		}
	}
}

func (f ScrubFinding) String() string {
	file, result := cmp.Or(f.Path, "object "+f.Inode.String()), "not repaired yet"
	if f.Repaired {
		result = "repaired"
	}
	return fmt.Sprintf("%s: stripe %d, shard %d was bad or missing on %s: %s", file, f.Stripe, f.Shard, f.At.Format(time.DateTime), result)
}

// addScrubs fetches the scrub status of all live targets, and adds it to s and p.
func (s *Status) addScrubs(ctx context.Context, c *node.Cluster, p *health.Picture) {
	var ids []rfs.TargetID
	for _, t := range s.Targets {
		if p.Map.IsUp(t.ID) {
			ids = append(ids, t.ID)
		}
	}
	answers := c.Scrubs(ctx, p.Map, false, ids...)
	list := scrubsOf(p.Map, ids, answers, nil)
	for i := range list {
		list[i].Found = slices.DeleteFunc(list[i].Found, func(f ScrubFinding) bool { return f.Repaired })
	}
	NameFiles(ctx, c, list)
	p.Scrubs, p.Paths = map[rfs.TargetID]wire.ScrubReply{}, map[rfs.InodeID]string{}
	for i := range list {
		x := &list[i]
		if x.err != nil { // an older release, or a problem that the status reports elsewhere
			continue
		}
		s.Targets[slices.IndexFunc(s.Targets, func(t TargetStatus) bool { return t.ID == x.ID })].Scrub = x
		p.Scrubs[x.ID] = answers[i].ScrubReply
		for _, f := range x.Found {
			p.Paths[f.Inode] = f.Path
		}
	}
}

// showScrubSummary prints how many targets have checked all of their data, and since when.
func showScrubSummary(w io.Writer, ts []TargetStatus) {
	asked, done, oldest := 0, 0, time.Time{}
	for _, t := range ts {
		if t.Scrub == nil {
			continue
		}
		if asked++; t.Scrub.LastEnd == nil {
			continue
		}
		if done++; oldest.IsZero() || t.Scrub.LastEnd.Before(oldest) {
			oldest = *t.Scrub.LastEnd
		}
	}
	switch {
	case done > 0:
		fmt.Fprintf(w, "scrub: %d of %d targets have checked all of their data, the first of them on %s\n", done, asked, oldest.Local().Format(time.DateTime))
	case asked > 0:
		fmt.Fprintln(w, "scrub: the first one is under way")
	}
}
