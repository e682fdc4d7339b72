package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"rfs"
	"rfs/raftmeta/attr"
)

// Workers rename the files within one directory. Each file has exactly one name at any time, and some names are free.
const names = files + 2

func nameOf(i int) string { return fmt.Sprint("f", i) }

// A dir maps each name to the number of its file, counted from 1. 0 means that the name is free.
type dir [names]int

// A nameOp is a call that moved a file to a free name, exchanged two names, or listed all.
type nameOp struct {
	client    string
	from, to  int
	swap      bool
	refused   bool // from was free, or to was not (with swap: to was free)
	list      *dir
	call, ret int64 // when it began and returned, as numbers of history.seq; ret 0: its client died
	at        time.Duration
}

func (o *nameOp) String() string {
	what := fmt.Sprintf("%s -> %s", nameOf(o.from), nameOf(o.to))
	switch {
	case o.list != nil:
		what = fmt.Sprint("list ", *o.list)
	case o.swap:
		what = fmt.Sprintf("%s <-> %s", nameOf(o.from), nameOf(o.to))
	}
	if o.refused {
		what += " (refused)"
	}
	if o.ret == 0 {
		what += " (died)"
	}
	return fmt.Sprintf("%v %s: %s", o.at, o.client, what)
}

var directory = (&porcupine.NondeterministicModel{
	Init: func() (all []any) {
		var d dir
		for i := range files {
			d[i] = i + 1
		}
		return []any{d}
	},
	Step: func(state, input, _ any) []any {
		d, o := state.(dir), input.(*nameOp)
		if o.list != nil {
			if *o.list != d {
				return nil
			}
			return []any{d}
		}
		was := d
		can := d[o.from] != 0 && (d[o.to] != 0) == o.swap
		d[o.from], d[o.to] = d[o.to], d[o.from]
		switch {
		case o.ret == 0 && can:
			return []any{d, was}
		case o.ret == 0 || o.refused && !can:
			return []any{was}
		case can && !o.refused:
			return []any{d}
		}
		return nil
	},
}).ToModel()

// checkNames returns an error if the names were not linearizable.
func (h *history) checkNames() error {
	ops := make([]porcupine.Operation, 0, len(h.names))
	var s strings.Builder
	for _, o := range h.names {
		if o.ret == 0 && o.list != nil {
			continue
		}
		fmt.Fprintln(&s, " ", o)
		ops = append(ops, porcupine.Operation{Input: o, Call: o.call, Return: cmp.Or(o.ret, h.seq+1)})
	}
	if porcupine.CheckOperationsTimeout(directory, ops, 10*time.Second) != porcupine.Ok {
		return fmt.Errorf("no order of these explains the names:\n%s", &s)
	}
	return nil
}

// name runs do, and records it in the history as the operation o.
func (h *history) name(o *nameOp, do func() error) error {
	h.mu.Lock()
	o.call, o.at = h.tick()
	h.names = append(h.names, o)
	h.mu.Unlock()
	err := do()
	if err == nil {
		o.ret, _ = h.moment()
	}
	return err
}

func (w *worker) rename(ctx context.Context) error {
	o := &nameOp{client: w.name, from: w.rng.IntN(names), swap: w.rng.IntN(4) == 0}
	o.to = (o.from + 1 + w.rng.IntN(names-1)) % names
	flags := attr.RenameNoReplace
	if o.swap {
		flags = attr.RenameExchange
	}
	return w.h.name(o, func() error {
		err := w.m.Rename(ctx, w.c.dirs[0], nameOf(o.from), w.c.dirs[0], nameOf(o.to), flags)
		if o.refused = errors.Is(err, rfs.ErrExist) || errors.Is(err, rfs.ErrNotFound); o.refused {
			return nil
		}
		if err != nil {
			return err
		}
		return w.m.SyncDir(ctx, w.c.dirs[0]) // else it may be undone when the client dies
	})
}

func (w *worker) list(ctx context.Context) error {
	o := &nameOp{client: w.name, list: new(dir)}
	return w.h.name(o, func() error {
		all, _, err := w.m.ReadDir(ctx, w.c.dirs[0], 0, 0, false)
		for _, e := range all {
			for i := range o.list {
				if e.Name == nameOf(i) {
					o.list[i] = 1 + slices.Index(w.ids[:], e.Inode)
				}
			}
		}
		return err
	})
}
