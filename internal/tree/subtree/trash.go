package subtree

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// SetTrash sets how long the scope's trash keeps removed files. With 0 the trash accepts no more files.
func (p *Scope) SetTrash(ctx context.Context, keep time.Duration) error {
	if err := p.Itself(); err != nil {
		return err
	}
	_, err := p.change(ctx, &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_SetTrash{SetTrash: &metapb.SetTrash{Keep: int64(keep)}}})
	return err
}

// A Hit is what a scan has found.
type Hit struct {
	Path string // relative to the scope's directory
	*metapb.Found
}

// number returns the ghost's sequence number. Later removals have higher numbers.
func (h Hit) number() uint64 { return h.GetNumbers()[len(h.GetNumbers())-1] }

func (h Hit) is(typ uint32) bool { return h.GetFacts().GetMode()&attr.TypeMask == typ }

// SortGhosts orders removed names by their paths, and those of one path from the newest to the oldest. A directory
// comes before its files.
func SortGhosts(all []Hit) {
	slices.SortFunc(all, func(a, b Hit) int { return cmp.Or(cmp.Compare(a.Path, b.Path), cmp.Compare(b.number(), a.number())) })
}

// Newest keeps only the newest ghost of each path. Its input must be sorted by SortGhosts.
func Newest(sorted []Hit) []Hit {
	return slices.CompactFunc(sorted, func(a, b Hit) bool { return a.Path == b.Path })
}

// Restore restores sorted ghosts, and calls done with the outcome of each. StatusIsDir means that the directory has
// been recreated.
func (p *Scope) Restore(ctx context.Context, sorted []Hit, done func(Hit, wire.Status)) error {
	return p.route(ctx, sorted, done, func(r *metapb.Routes) *metapb.SubtreeCommand {
		return &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_Restore{Restore: r}}
	})
}

// Forget permanently deletes sorted ghosts, and calls done with the outcome of each.
func (p *Scope) Forget(ctx context.Context, sorted []Hit, done func(Hit, wire.Status)) error {
	filesFirst := slices.Clone(sorted)
	slices.Reverse(filesFirst)
	return p.route(ctx, filesFirst, done, func(r *metapb.Routes) *metapb.SubtreeCommand {
		return &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_Forget{Forget: r}}
	})
}

// A command is full at maxRoutes routes, or once it exceeds routeBytes, so that it fits into a request to a mount.
const maxRoutes, routeBytes = 128, 6 << 10

func (p *Scope) route(ctx context.Context, all []Hit, done func(Hit, wire.Status), command func(*metapb.Routes) *metapb.SubtreeCommand) error {
	for len(all) > 0 {
		routes := &metapb.Routes{}
		for size := 0; size < routeBytes && len(routes.All) < min(len(all), maxRoutes); {
			h := all[len(routes.All)]
			r := &metapb.Route{Path: []byte(h.Path), Numbers: h.GetNumbers()}
			routes.All, size = append(routes.All, r), size+proto.Size(r)+2
		}
		rep, err := p.change(ctx, command(routes))
		if err != nil {
			return err
		}
		for _, st := range rep.GetOutcomes() {
			done(all[0], wire.Status(st))
			all = all[1:]
		}
	}
	return nil
}
