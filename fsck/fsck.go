package fsck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
	"rfs/raftmeta/state"
	"rfs/transport"
)

// Config says what to check, and how.
type Config struct {
	Meta      *session.Client
	Transport transport.Transport
	Arena     Arena
	// TempDir is the directory for temporary files, which need about 100 bytes for each file in the cluster. Default:
	// the system's temporary directory.
	TempDir string
	// Repair makes the check repair the damage that it finds.
	Repair bool
	// State is a file in which the check saves its progress, so that it can resume after an interruption. A finished
	// check removes the file. Default: none.
	State string
	// Settle is the time between the first and the second look at data that seems damaged. Default 5 s.
	Settle time.Duration
	// Progress is called now and then, by several goroutines. total is 0 if it is not known.
	Progress func(s Stage, done, total int64)

	inMemory int          // how many inodes are in memory while the data is listed; tests set fewer than maxInMemory
	giveUp   rfs.TargetID // see CostOfLoss
}

// maxInMemory is the number of inodes that are checked in one batch. They take about 2.4 GB.
const maxInMemory = 1 << 25

// Arena provides the buffers for replies from targets.
type Arena interface {
	Get(ctx context.Context, n int) (transport.Buf, error)
}

// A Stage is a part of the check.
type Stage string

const (
	// ReadingNames reports its progress in bytes of metadata.
	ReadingNames Stage = "reading names"
	// CheckingNames reports its progress in directory entries.
	CheckingNames Stage = "checking names"
	// CheckingData reports its progress in slots. Each slot counts once for every batch of 32 million inodes, or of 4
	// million with a state file.
	CheckingData Stage = "checking data"
)

// Result is the result of a check.
type Result struct {
	Inodes   int       `json:"inodes"`  // inodes checked
	Stripes  int64     `json:"stripes"` // stripes checked
	Findings []Finding `json:"findings"`
	// More is the number of further findings that Findings omits.
	More int `json:"more"`
	// Unchecked lists the targets that could not be checked completely.
	Unchecked []Unchecked `json:"unchecked"`
	// UncheckedGroups lists the Raft groups that did not answer. Their files, or the borders to them, were left out.
	UncheckedGroups []UncheckedGroup `json:"unchecked_groups,omitempty"`
}

// UncheckedGroup is a Raft group of the metadata service that was not checked, or not all of it.
type UncheckedGroup struct {
	Group  uint32 `json:"group"`
	Reason string `json:"reason"`
}

// Unchecked is a target whose data was not checked, or not all of it.
type Unchecked struct {
	Target rfs.TargetID `json:"target"`
	Reason string       `json:"reason"`
}

// Left returns how many findings are not repaired.
func (r *Result) Left() int {
	n := r.More
	for i := range r.Findings {
		if !r.Findings[i].Repaired {
			n++
		}
	}
	return n
}

// A checker checks one Raft group.
type checker struct {
	cfg     Config
	number  uint32
	group   *session.Client
	own     []rfs.InodeRange // the numbers of the group's objects
	earlier *Result          // of the groups before this one

	forfeited forfeited

	names  *names
	before saved // the state of the interrupted check that this one resumes
	report report
	lines  transport.Lines
	abort  context.CancelCauseFunc // ends run

	cmap    atomic.Pointer[placement.Map]
	stripes atomic.Int64 // stripes checked so far

	mu        sync.Mutex // guards all below
	paces     map[rfs.TargetID]chan time.Time
	unchecked map[rfs.TargetID]string
	givenUp   map[slotRef]bool // slots whose members do not answer
	silent    []UncheckedGroup

	stored map[state.Entry]string // see nameForPath
	heldUp map[rfs.InodeID]bool   // see askBriefly
}

// Run checks a cluster. An error means that the check could not finish; damage is reported in the Result.
func Run(ctx context.Context, cfg Config) (*Result, error) {
	cfg.Settle, cfg.inMemory = cmp.Or(cfg.Settle, 5*time.Second), cmp.Or(cfg.inMemory, maxInMemory)
	if cfg.Progress == nil {
		cfg.Progress = func(Stage, int64, int64) {}
	}
	m, err := cfg.Meta.RefreshMap(ctx)
	if err != nil {
		return nil, err
	}
	if !m.Has(withChecks) {
		return nil, fmt.Errorf("a check needs version %d of the cluster, which has version %d: `rfs status` lists what is to be upgraded, then `rfs cluster upgrade`: %w", withChecks, max(m.Version, 1), rfs.ErrUnsupported)
	}
	groups, err := cfg.Meta.Groups(ctx)
	if err != nil {
		return nil, err
	}
	before, err := load(&cfg, m.ClusterID)
	if err != nil {
		return nil, err
	}
	all := cmp.Or(before.Earlier, &Result{Findings: []Finding{}, Unchecked: []Unchecked{}})
	for _, g := range groups {
		if g.Number < before.Group || g.State == attr.GroupNew || g.State == attr.GroupClosed {
			continue
		}
		c := &checker{cfg: cfg, number: g.Number, earlier: all, paces: map[rfs.TargetID]chan time.Time{}, unchecked: map[rfs.TargetID]string{}, givenUp: map[slotRef]bool{}}
		if g.Number == before.Group {
			c.before = before
		}
		if err := c.run(ctx); g.Number != 0 && ctx.Err() == nil && errors.Is(err, rfs.ErrUnavailable) {
			c.skipGroup(g.Number, err)
		} else if err != nil {
			return nil, err
		}
		c.addTo(all)
	}
	return all, finish(&cfg)
}

func (c *checker) run(ctx context.Context) (err error) {
	c.lines.T, c.heldUp = c.cfg.Transport, map[rfs.InodeID]bool{}
	defer c.lines.Close()
	ctx, c.abort = context.WithCancelCause(ctx)
	defer c.abort(nil)
	if c.group, err = c.cfg.Meta.Group(ctx, c.number); err != nil {
		return err
	}
	if err := c.refresh(ctx); err != nil {
		return err
	}
	if c.before.Next == 0 { // this also shows that the file can be written
		if err := c.save(0); err != nil {
			return err
		}
	}
	c.forfeited = forfeitedIn(c.newest(), c.cfg.giveUp)
	if err := c.readNames(ctx); err != nil {
		return err
	}
	defer c.names.close()
	if err := c.findOwn(ctx); err != nil {
		return err
	}
	if err := c.checkNames(ctx); err != nil {
		return err
	}
	c.doubtSharers(ctx)
	if c.cfg.giveUp.IsZero() {
		c.checkBorders(ctx)
		c.resume()
		if err := c.checkData(ctx); err != nil {
			return err
		}
		if err := c.shareDamage(ctx); err != nil {
			return err
		}
	}
	c.findPaths(ctx)
	if c.cfg.Repair {
		c.repairInodes(ctx)
	}
	if c.earlier.Inodes += len(c.names.inodes.all) - c.names.stubs; c.number != 0 {
		c.earlier.Inodes-- // no program sees that root
	}
	return context.Cause(ctx)
}

// addTo adds what the checker has found to a result.
func (c *checker) addTo(r *Result) {
	r.Stripes, r.More = r.Stripes+c.stripes.Load(), r.More+c.report.more
	var listed tally
	for i := range r.Findings {
		listed.admits(r.Findings[i].Kind)
	}
	for _, f := range c.report.all {
		if f.Group = c.number; listed.admits(f.Kind) {
			r.Findings = append(r.Findings, *f)
		} else if !f.Repaired {
			r.More++
		}
	}
	for id, why := range c.unchecked {
		if !slices.ContainsFunc(r.Unchecked, func(u Unchecked) bool { return u.Target == id }) {
			r.Unchecked = append(r.Unchecked, Unchecked{id, why})
		}
	}
	slices.SortFunc(r.Unchecked, func(a, b Unchecked) int { return a.Target.Compare(b.Target) })
	for _, u := range c.silent {
		r.UncheckedGroups = withGroup(r.UncheckedGroups, u)
	}
}

func (c *checker) newest() *placement.Map { return c.cmap.Load() }

var errPoolRemoved = fmt.Errorf("a pool was removed during the check: check again: %w", rfs.ErrWouldBlock)

func (c *checker) refresh(ctx context.Context) error {
	m, err := c.cfg.Meta.RefreshMap(ctx)
	if err != nil {
		return err
	}
	// The checker keeps a map with all pools that it has seen, since its findings refer to their slots.
	isGone := func(p placement.Pool) bool { return m.IsRemoved(p.ID) }
	if was := c.newest(); was != nil && slices.ContainsFunc(was.Pools, isGone) {
		c.abort(errPoolRemoved)
		return errPoolRemoved
	}
	c.cmap.Store(m)
	return nil
}

// skip records that a target was not checked completely.
func (c *checker) skip(id rfs.TargetID, why string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unchecked[id] = cmp.Or(c.unchecked[id], why)
}
