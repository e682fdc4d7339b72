package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/door"
	"rfs/internal/subtree"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
)

// Places returns the Opener for paths in the cluster.
func (f *Files) Places() subtree.Opener {
	return subtree.ByNames(f.Cluster.Meta, func(ctx context.Context, path string, follow bool) (attr.Attr, error) {
		if follow {
			return f.Walk(ctx, path)
		}
		return f.WalkNoFollow(ctx, path)
	})
}

// Places returns the Opener for local paths. Without a Timeout it waits for as long as the mount does.
func (m *Mounts) Places() subtree.Opener {
	return func(ctx context.Context, path string, follow bool) (*subtree.Place, error) {
		p, err := leaveBehind(ctx, m.Timeout, func() (*door.Place, error) { return (&door.Client{Answered: func() {}}).Open(path, follow) })
		if err != nil {
			return nil, err
		}
		return &subtree.Place{
			Service: throughMount{p, m.Timeout}, Path: path, Below: p.Below(), IsDir: p.Stat.Mode&unix.S_IFMT == unix.S_IFDIR, Mount: p.Stat.Mnt_id, Close: p.Close,
			InSnapshot: attr.IsSnapshot(rfs.InodeID(p.Stat.Ino)),
		}, nil
	}
}

// Plain returns an error of the metadata service in its own words alone.
func Plain(err error) error {
	if refusal, ok := errors.AsType[*transport.StatusError](err); ok {
		return plain{refusal}
	}
	return err
}

type plain struct{ *transport.StatusError }

func (p plain) Error() string { return cmp.Or(p.Detail, p.Status.String()) }
func (p plain) Unwrap() error { return p.StatusError }

// throughMount is a subtree.Service whose calls end with their contexts.
type throughMount struct {
	place   *door.Place
	timeout time.Duration
}

func (m throughMount) AskSubtree(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	return leaveBehind(ctx, m.timeout, func() (*metapb.SubtreeReply, error) { return m.place.AskSubtree(q) })
}

func (m throughMount) ChangeSubtree(ctx context.Context, cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error) {
	return leaveBehind(ctx, m.timeout, func() (*metapb.SubtreeReply, error) { return m.place.ChangeSubtree(cmd) })
}

// leaveBehind returns the result of a call to a mount, or gives up when ctx ends or after a time; 0: never. The call is left behind then,
// since only the end of the process ends its system call.
func leaveBehind[T any](ctx context.Context, timeout time.Duration, call func() (T, error)) (none T, _ error) {
	var silence <-chan time.Time
	if timeout > 0 {
		silence = time.After(timeout)
	}
	var result T
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = call()
		done <- err
	}()
	select {
	case err := <-done:
		return result, err
	case <-silence:
		return none, silentFor(timeout)
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

func silentFor(timeout time.Duration) error {
	return fmt.Errorf("its mount has not answered for %v: %w; --timeout waits longer", timeout, rfs.ErrUnavailable)
}
