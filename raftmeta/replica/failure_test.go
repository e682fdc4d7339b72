package replica

import "context"

// problems returns what the replica's status says is wrong.
func (r *Replica) problems() []string { return r.status(context.Background()).Wrong }

// removed reports whether the replica knows that the cluster has removed it.
func (r *Replica) removed() bool { return r.status(context.Background()).Role == "removed" }
