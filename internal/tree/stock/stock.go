// Package stock is the asking end of the stock: the files that a stage-in may clone instead of writing them (raftmeta/state/stock.go).
//
//	Find   by size, and then by hash ---- there ----> Take   the service makes a clone
//	         |     \--- another staging of the user copies it: ask again later
//	      missing: this staging has the turn, and writes the file
//	         |
//	Add    the mount reads the file from the targets and records its hash; the service compares that with the source's, and keeps a copy
//
// What the asker says of a hash only chooses among hashes that mounts have recorded. An admin's Announce adds the files of a public directory.
package stock

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"sync"

	"rfs/internal/mountapi/control"
	"rfs/internal/tree/access"
	"rfs/internal/tree/merkle"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A File is one that a staging wants in a directory. A call takes up to attr.MaxWanted.
type File struct {
	Name      string
	Size      int64
	Sum       merkle.Sum // of the source; Find does without
	Source    uint64     // as in metapb.Wanted
	Mode, GID uint32     // the permissions, the group and the mtime that Take gives
	Mtime     int64

	// Each call sets Outcome, as stock.proto lists them. Find also sets Other, the staging that has the turn.
	Outcome wire.Status
	Other   uint64
}

// A Dir is a staging's use of a directory. Renew may be called during the other methods.
type Dir struct {
	ctx     context.Context
	place   access.Anchor
	staging uint64

	mu    sync.Mutex
	turns []uint64 // the sources for which Find has got them
}

// Has reports whether an open directory is on a mount, and in a cluster, that have a stock and know the caller.
func Has(dir *os.File) bool {
	if !control.MayAnswer(dir) {
		return false
	}
	_, err := Mounted(dir, 0).ask(&metapb.FindStock{})
	return err == nil
}

// Mounted returns an open directory for which Has holds. The number of the staging is the same in all its tries, and tells it from others.
func Mounted(dir *os.File, staging uint64) *Dir {
	return In(context.Background(), access.ThroughMount(control.At(dir), 0), staging)
}

// In is Mounted for any place of a directory. The calls of the Dir end with ctx.
func In(ctx context.Context, dir access.Anchor, staging uint64) *Dir {
	return &Dir{ctx: ctx, place: dir, staging: staging}
}

func (d *Dir) ask(op *metapb.FindStock) (*metapb.SubtreeReply, error) {
	op.Staging = max(d.staging, 1)
	return d.place.AskSubtree(d.ctx, &metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_FindStock{FindStock: op}})
}

// Find asks for files. The staging has the turns of those that are not found until Release.
func (d *Dir) Find(files []*File) error {
	if len(files) == 0 {
		return nil
	}
	op := &metapb.FindStock{}
	for _, f := range files {
		op.All = append(op.All, &metapb.Wanted{Size: f.Size, Sum: f.sum(), Source: f.Source})
	}
	page, err := d.ask(op)
	if err != nil {
		return err
	} else if len(page.GetOutcomes()) != len(files) || len(page.GetStagings()) != len(files) {
		return errOutcomes(page, files)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for i, f := range files {
		if f.Outcome, f.Other = wire.Status(page.GetOutcomes()[i]), page.GetStagings()[i]; f.Outcome == wire.StatusNotFound {
			d.turns = append(d.turns, f.Source)
		}
	}
	return nil
}

// Renew has the turns last for another attr.StagingTurn. If that fails, another staging copies the files, too.
func (d *Dir) Renew() {
	d.mu.Lock()
	defer d.mu.Unlock()
	op := &metapb.FindStock{}
	for _, source := range d.turns {
		op.All = append(op.All, &metapb.Wanted{Source: source}) // no file of the stock is empty
	}
	if len(op.All) > 0 {
		_, _ = d.ask(op)
	}
}

// Release gives the turns up. If that fails, they end with their time.
func (d *Dir) Release() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.turns) > 0 {
		_, _ = d.ask(&metapb.FindStock{Done: d.turns})
	}
	d.turns = nil
}

// Take makes the files as clones. After an error, those that it has not reached have the outcome StatusUnavailable.
func (d *Dir) Take(files []*File) error {
	return d.change(files, func(all []*metapb.Wanted) *metapb.SubtreeCommand {
		return &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_TakeStock{TakeStock: &metapb.TakeStock{All: all}}}
	})
}

// Add has the hashes of files recorded that are written and closed, and has copies kept. The outcome is StatusOK if a file is durable, and the targets have returned
// bytes with its Sum. Add calls hashed after each step.
func (d *Dir) Add(ctx context.Context, files []*File, hashed func()) error {
	if len(files) > 0 {
		if err := d.place.AwaitClosed(ctx, namesOf(files)); err != nil {
			return err
		}
	}
	if err := d.record(ctx, files, hashed); err != nil {
		return err
	}
	return d.add(files, true)
}

// record has the hashes of files computed and recorded.
func (d *Dir) record(ctx context.Context, files []*File, hashed func()) error {
	for left := files; len(left) > 0 && ctx.Err() == nil; hashed() {
		n, err := d.hash(left, 0)
		if err != nil {
			return err
		}
		left = left[n:]
	}
	for i, f := range files {
		var err error
		for span := 1; span < merkle.Spans(f.Size) && err == nil && ctx.Err() == nil; span++ {
			_, err = d.hash(files[i:i+1], span)
			hashed()
		}
		if err == nil && merkle.Spans(f.Size) > 1 {
			err = d.place.SealHash(ctx, []string{f.Name})
		}
		if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

func (d *Dir) add(files []*File, keep bool) error {
	return d.change(files, func(all []*metapb.Wanted) *metapb.SubtreeCommand {
		return &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_AddStock{AddStock: &metapb.AddStock{All: all, Keep: keep}}}
	})
}

// commandBytes is how much of a message to a mount the files of a command may take.
const commandBytes = 10 << 10

// change sends commands until each file has an outcome.
func (d *Dir) change(files []*File, command func([]*metapb.Wanted) *metapb.SubtreeCommand) error {
	for _, f := range files {
		f.Outcome = wire.StatusUnavailable
	}
	for len(files) > 0 {
		var all []*metapb.Wanted
		for budget := commandBytes; len(all) < len(files) && budget > 0; {
			f := files[len(all)]
			all, budget = append(all, &metapb.Wanted{Name: []byte(f.Name), Size: f.Size, Sum: f.sum(), Mode: f.Mode, Gid: f.GID, Mtime: f.Mtime}), budget-len(f.Name)-80
		}
		page, err := d.place.ChangeSubtree(d.ctx, command(all))
		if n := len(page.GetOutcomes()); err != nil || n == 0 || n > len(all) {
			return cmp.Or(err, errOutcomes(page, files))
		}
		for _, outcome := range page.GetOutcomes() {
			files[0].Outcome, files = wire.Status(outcome), files[1:]
		}
	}
	return nil
}

func errOutcomes(page *metapb.SubtreeReply, files []*File) error {
	return fmt.Errorf("the metadata service has answered for %d of %d files", len(page.GetOutcomes()), len(files))
}

func (f *File) sum() []byte {
	if !f.Sum.Known() {
		return nil
	}
	return slices.Clone(f.Sum[:])
}

func namesOf(files []*File) (names []string) {
	for _, f := range files {
		names = append(names, f.Name)
	}
	return names
}

// hash has one span of the first files recorded, and returns how many these are.
func (d *Dir) hash(files []*File, span int) (int, error) {
	names := make([]access.ToHash, len(files))
	for i, f := range files {
		names[i].Name = f.Name
	}
	all, _, err := d.place.HashLeaves(d.ctx, nil, names, span)
	return len(all), err
}
