package grant

import "time"

// A Rule says how a back-off grows. It measures uses or time.
type Rule[T ~int64] struct {
	first, last T
	recalled    T // the factor after a grant that did not pay
	pays        T // a grant has paid if it lasted that many times as long as the back-off
	enough      T // or this long, unless that is 0
	refused     T // the factor after a refusal
	plus        T // is added after each factor
}

// The rules of all back-offs.
var (
	// ForChanges counts the changes in a directory or link group before a session asks for its delegation.
	ForChanges = &Rule[int64]{first: 2, last: 4096, recalled: 4, pays: 8, enough: 64, refused: 2}
	// ForLocks counts the requests for locks of a file before a session asks to answer for them itself.
	ForLocks = &Rule[int64]{last: 64, refused: 2, plus: 1}
	// ForReading is the pause after a recall or refusal before a session asks for a directory for reading, so that readers do not hold up a writer.
	ForReading = &Rule[time.Duration]{first: 100 * time.Millisecond, last: 10 * time.Second, recalled: 2, pays: 5}
	// ForFile is the pause after a recall before a client asks for a file's lease again. A client that opens the file again and again
	// need not recall it each time.
	ForFile = &Rule[time.Duration]{first: 100 * time.Millisecond, last: 100 * time.Millisecond, recalled: 1}
	// ForIdle is the time without use after which a client gives a shared file up. It grows if the file is needed again sooner than that.
	ForIdle = &Rule[time.Duration]{first: 250 * time.Millisecond, last: 8 * time.Second, recalled: 2, pays: 1}
	// ForEnd is the pause after a recall before a writer asks for the end of a file again. A reader that follows the file reads on for as
	// long as it grows, and recalls each new lease. So the pause grows until the reader has caught up.
	ForEnd = &Rule[time.Duration]{first: 2 * time.Millisecond, last: 32 * time.Millisecond, recalled: 2, pays: 250, enough: 500 * time.Millisecond}
	// ForAlone is the pause between the questions of a client with range leases whether it is alone with the file.
	ForAlone = &Rule[time.Duration]{first: time.Second, last: time.Second}
)

// A Backoff makes a session slower to move a grant that was of little use the last time. It is a Tries or a Pause.
type Backoff[T ~int64] struct {
	rule   *Rule[T]
	length T
}

// Length returns how many uses, or how much time, the session waits for.
func (b *Backoff[T]) Length() T { return b.length }

// IsFirst reports whether the back-off has its first length.
func (b *Backoff[T]) IsFirst() bool { return b.length == b.rule.first }

// Reset goes back to the first length.
func (b *Backoff[T]) Reset() { b.length = b.rule.first }

// Refused notes that the service has refused the grant.
func (b *Backoff[T]) Refused() { b.grow(b.rule.refused) }

// Lasted notes the end of a grant, with the uses or the time that it had.
func (b *Backoff[T]) Lasted(long T) {
	if long >= b.rule.pays*b.length || b.rule.enough > 0 && long >= b.rule.enough {
		b.Reset()
	} else {
		b.grow(b.rule.recalled)
	}
}

func (b *Backoff[T]) grow(factor T) { b.length = min(factor*b.length+b.rule.plus, b.rule.last) }

// Tries is a back-off that counts uses.
type Tries struct {
	Backoff[int64]
	uses int64
}

// NewTries returns a back-off at its first length.
func NewTries(r *Rule[int64]) Tries { return Tries{Backoff: Backoff[int64]{r, r.first}} }

// Use counts a use that needs the service, and reports whether the grant is worth asking for.
func (t *Tries) Use() bool {
	t.uses++
	return t.uses >= t.length
}

// Recount forgets the uses, after an answer or a recall.
func (t *Tries) Recount() { t.uses = 0 }

// A Pause is a back-off in time.
type Pause struct {
	Backoff[time.Duration]
	began time.Time
}

// NewPause returns a back-off at its first length, which is over.
func NewPause(r *Rule[time.Duration]) Pause {
	return Pause{Backoff: Backoff[time.Duration]{r, r.first}}
}

// Begin begins a pause.
func (p *Pause) Begin(now time.Time) { p.began = now }

// Adapt chooses the next length by the time since the last pause began.
func (p *Pause) Adapt(now time.Time) { p.Lasted(now.Sub(p.began)) }

// Left returns how long the last pause still lasts.
func (p *Pause) Left(now time.Time) time.Duration { return max(p.began.Add(p.length).Sub(now), 0) }

// Over reports whether the last pause has ended.
func (p *Pause) Over(now time.Time) bool { return p.Left(now) == 0 }
