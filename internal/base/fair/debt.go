package fair

import "context"

// paidUser is the Key.User of requests that are paid for separately. No uid is expected to have it.
const paidUser = ^uint32(0) - 2

// Paid returns the key for a request of k that its client pays for separately, so that no limit delays it. All such
// requests share one user's part.
func (k Key) Paid() Key { return Key{User: paidUser, Job: max((k.User^k.Job)>>1, 1)} }

// A Debtor is a Source whose call can hold something that other users need, such as a lock of the kernel.
type Debtor interface {
	// MayOwe reports whether the call should not wait for a limit. It still counts, and a later call waits instead.
	MayOwe() bool
}

// MayOwe asks the Debtor of a context. It returns false if there is none.
func MayOwe(ctx context.Context) bool {
	d, ok := ctx.Value(ContextKey{}).(Debtor)
	return ok && d.MayOwe()
}
