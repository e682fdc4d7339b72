package broadcast

import (
	"context"
	"errors"

	"rfs"
	"rfs/cmd/internal/reach"
	"rfs/internal/mountapi/control"
)

// A survey is the leading agent's walk through the tree. The mount lists the tree too, but it cannot follow symbolic
// links as the user would, and does not remember paths. So the agent passes the link targets to the mount, and reports
// the paths that are left out.
type survey struct {
	skipped []Skipped
	names   map[rfs.InodeID]string // the path of each visited inode
}

const oldMount = "the leading node's mount is of an older release, which follows no symbolic link: ask an admin to mount it anew"

// lead runs the survey, and reports its results when the command asks. It returns only on an error, or when ctx ends.
func lead(ctx context.Context, p *control.Handle, addr string, orders <-chan order, say func(note) error) error {
	s := takeSurvey(ctx, p, addr)
	err := p.SealBroadcast(addr)
	if errors.Is(err, control.ErrOldMount) { // an older mount does not wait for the seal
		err = nil
	}
	for err == nil {
		select {
		case o := <-orders:
			err = s.tell(o.Missed, say)
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return err
}

func takeSurvey(ctx context.Context, p *control.Handle, addr string) *survey {
	s := &survey{names: map[rfs.InodeID]string{}}
	// unfollowed holds the links that an older mount cannot follow, by target inode. The walk may still reach a target
	// directly.
	unfollowed := map[uint64][]string{}
	w := reach.Walker{
		Visit: func(e reach.Entry) error {
			err := e.MayRead()
			if s.names[rfs.InodeID(e.Inode)] = e.Name; err == nil && e.Linked {
				err = p.AddToBroadcast(addr, e.Path)
			}
			if errors.Is(err, control.ErrOldMount) {
				unfollowed[e.Inode] = append(unfollowed[e.Inode], e.Name)
			} else {
				delete(unfollowed, e.Inode)
			}
			return err
		},
		Skip: func(name string, why error) {
			if !errors.Is(why, control.ErrOldMount) {
				s.skipped = append(s.skipped, Skipped{name, why.Error(), reach.Harmless(why)})
			}
		},
	}
	w.Walk(ctx, p.Path)
	for _, names := range unfollowed {
		for _, name := range names {
			s.skipped = append(s.skipped, Skipped{Path: name, Reason: oldMount})
		}
	}
	return s
}

// tell reports what the walk has left out, and the files that the nodes could not read.
func (s *survey) tell(missed map[rfs.InodeID]string, say func(note) error) error {
	for ino, why := range missed {
		if name, ok := s.names[ino]; ok { // not found if the file was created after the walk
			s.skipped = append(s.skipped, Skipped{Path: name, Reason: why})
		}
	}
	for _, x := range s.skipped {
		if err := say(note{Skipped: &x}); err != nil {
			return err
		}
	}
	return say(note{Told: true})
}
