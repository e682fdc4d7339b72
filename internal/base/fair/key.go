// Package fair shares a resource equally among users, and each user's part equally among that user's jobs. A share
// that is not used goes to the others, so a lone job gets everything.
//
//	Key     says for whom a request is made. It travels in the context.
//	Queue   orders waiting requests. It has no clock, no lock and no goroutine.
//	Gate    bounds the requests under way, lets the others wait in a Queue, and records who waits because of whom.
//
// Clients state their keys, and servers believe them. Fair shares protect against busy jobs, not against forged
// requests.
package fair

import "context"

// A Key names the user and the job for whom a request is made. A field that is 0 is unknown, and all requests of
// unknown users share one user's part.
type Key struct {
	User uint32 // the result of User
	Job  uint32 // the result of Job
}

// Urgent is the key of requests that keep the cluster alive or that other clients wait for, such as heartbeats and
// answers to recalls. They go first in a Queue, and never wait at a Gate.
var Urgent = Key{Job: ^uint32(0)}

// User returns the Key.User of a uid. The uid -1, which means nobody to the kernel, is unknown.
func User(uid uint32) uint32 { return uid + 1 }

// UID returns the uid of the key's user, if that is known.
func (k Key) UID() (uid uint32, known bool) { return k.User - 1, k.User != 0 && k.User != paidUser }

// Job returns the Key.Job of a job's name, or 0 for the empty name. It is the name's FNV-1a hash, and a part of the
// wire protocol. Two jobs of one user with the same hash merely share one part.
func Job(name string) uint32 {
	if name == "" {
		return 0
	}
	h := uint32(2166136261)
	for i := range len(name) {
		h = (h ^ uint32(name[i])) * 16777619
	}
	return min(max(h, 1), Urgent.Job-1)
}

// Or returns k with its unknown fields taken from other. Urgent stays as it is.
func (k Key) Or(other Key) Key {
	if k.User == 0 && k != Urgent {
		k.User = other.User
	}
	if k.Job == 0 {
		k.Job = other.Job
	}
	return k
}

// ContextKey is the key under which a context has its Source. A custom context type should return a pointer for it,
// which allocates nothing.
type ContextKey struct{}

// A Source knows the key of a context. *Key is one.
type Source interface{ FairKey() Key }

// FairKey implements Source.
func (k *Key) FairKey() Key { return *k }

// With returns a context whose requests are made for k.
func With(ctx context.Context, k Key) context.Context {
	return context.WithValue(ctx, ContextKey{}, &k)
}

// Of returns the key of a context, or the zero Key.
func Of(ctx context.Context) Key {
	if s, ok := ctx.Value(ContextKey{}).(Source); ok {
		return s.FairKey()
	}
	return Key{}
}

// A Limit is one client's part of the bandwidth that `rfs job limit` allows.
type Limit struct {
	User      uint32 // as in Key; 0: the limit is that of a job
	Job       uint32 // as in Key; 0: the limit is that of a user
	Bandwidth int64  // bytes per second, read and written together; positive
}

// Covers reports whether the limit applies to the requests of k.
func (l Limit) Covers(k Key) bool {
	return l.User != 0 && l.User == k.User || l.Job != 0 && l.Job == k.Job
}
