package access

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"rfs"
	"rfs/internal/mountapi/control"
	"rfs/raftmeta/metapb"
)

// mountedAnchor is an Anchor on a mount. It sees only the files of rfs, not other file systems that are mounted below
// it.
type mountedAnchor struct {
	at      *control.Handle
	timeout time.Duration
}

// ThroughMount returns an Anchor on a mount. The methods of its Service give up when their context ends, or after
// timeout unless that is 0. Its other methods wait as long as the mount does.
func ThroughMount(at *control.Handle, timeout time.Duration) Anchor {
	return mountedAnchor{at, timeout}
}

func (m mountedAnchor) AskSubtree(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	return LeaveBehind(ctx, m.timeout, func() (*metapb.SubtreeReply, error) { return m.at.AskSubtree(q) })
}

func (m mountedAnchor) ChangeSubtree(ctx context.Context, cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error) {
	return LeaveBehind(ctx, m.timeout, func() (*metapb.SubtreeReply, error) { return m.at.ChangeSubtree(cmd) })
}

func (m mountedAnchor) HashLeaves(_ context.Context, dir []string, files []ToHash, span int) ([]control.Leaves, int64, error) {
	names := make([]string, len(files))
	for i, f := range files {
		names[i] = f.Name
	}
	return m.at.Within(dir).HashLeaves(names, span, files[0].Like)
}

func (m mountedAnchor) SealHash(_ context.Context, at []string) error {
	return m.at.Within(at).SealHash()
}
func (m mountedAnchor) AwaitClosed(_ context.Context, names []string) error {
	return m.at.AwaitClosed(names)
}
func (m mountedAnchor) Stamp(context.Context, []string, []ToHash) error { return nil }
func (m mountedAnchor) Below() [][]byte                                 { return m.at.Below() }
func (m mountedAnchor) Close()                                          { m.at.Close() }

// LeaveBehind runs a call that may hang in a mount. It gives up when ctx ends, or after timeout unless that is 0. The
// call then keeps running in the background, because its system call cannot be cancelled.
func LeaveBehind[T any](ctx context.Context, timeout time.Duration, call func() (T, error)) (T, error) {
	return WhileAnswered(ctx, timeout, func(*control.Client) (T, error) { return call() })
}

// WhileAnswered is like LeaveBehind, for a call that sends many requests. Each answer restarts the timeout.
func WhileAnswered[T any](ctx context.Context, timeout time.Duration, call func(*control.Client) (T, error)) (none T, _ error) {
	timeout = cmp.Or(timeout, math.MaxInt64)
	silence := time.NewTimer(timeout)
	defer silence.Stop()
	var result T
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = call(&control.Client{Answered: func() { silence.Reset(timeout) }})
		done <- err
	}()
	select {
	case err := <-done:
		return result, err
	case <-silence.C:
		return none, fmt.Errorf("its mount has not answered for %v: %w; --timeout waits longer", timeout, rfs.ErrUnavailable)
	case <-ctx.Done():
		return none, ctx.Err()
	}
}
