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

// mountedAnchor is an Anchor on a mount. It is the tree that rfs has: file systems that are mounted within it do not count.
type mountedAnchor struct {
	at      *control.Handle
	timeout time.Duration
}

// ThroughMount returns an Anchor on a mount. The calls of its Service end with their contexts, or after a timeout above 0.
// Its other calls wait for as long as the mount does.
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

// LeaveBehind returns the result of a call to a mount, or gives up when ctx ends or after a time; 0: never. The call is
// left behind then, since only the end of the process ends its system call.
func LeaveBehind[T any](ctx context.Context, timeout time.Duration, call func() (T, error)) (T, error) {
	return WhileAnswered(ctx, timeout, func(*control.Client) (T, error) { return call() })
}

// WhileAnswered is LeaveBehind for a call with many requests. The time begins anew with each answer to the client.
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
