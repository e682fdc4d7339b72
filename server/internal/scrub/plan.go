package scrub

import (
	"slices"
	"time"

	"rfs/chunkstore"
)

// This file paces a pass, and keeps its findings. It uses no clock, disk or goroutine.

const (
	// stepBytes is how many bytes a target reads at a time.
	stepBytes = 1 << 20
	// maxFindings is how many bad versions a target remembers and reports. It remembers more, up to maxUnrepaired, if
	// they are not repaired yet.
	maxFindings   = 64
	maxUnrepaired = 4096
	// askingTime is how far apart the targets may get an admin's request for a pass.
	askingTime = 10 * time.Second
)

// A plan is the state of a target's scrub.
type plan struct{ chunkstore.ScrubState }

// pause returns the time until the next step. The argument every is the time allowed for a pass. The steps are spread
// evenly over 90% of it, and the rest is slack for when the target is busy or down. used is the number of bytes that
// the target stores.
func (p *plan) pause(now time.Time, every time.Duration, used int64) time.Duration {
	if p.Asked {
		return 0
	}
	period := every / 10 * 9
	left := min(max(p.Pass.Begun.Add(period).Sub(now), 0), period) // a clock may be set back
	steps := (max(used-p.Pass.Space, 0) + stepBytes - 1) / stepBytes
	return left / time.Duration(steps+1)
}

// urgentPeriod returns how long a step waits for clients if its pass is behind, or an admin has asked for it. A busy
// target does one step in that time, for all leaders together. Ten steps a second would take 33 days for 30 TB, so a
// large target may go at four times its average pace.
func urgentPeriod(every time.Duration, used int64) time.Duration {
	const shortest, longest = 10 * time.Millisecond, 100 * time.Millisecond
	if every == 0 {
		return longest
	}
	return min(max(every/4/time.Duration(used/stepBytes+1), shortest), longest)
}

// saveInterval returns the time between two saves of the pass's progress. A save replaces a file, which wears the drive
// more than a small synced write does. So a regular pass risks a thousandth of its work in a crash.
func (p *plan) saveInterval(every time.Duration) time.Duration {
	if p.Asked {
		return time.Minute
	}
	return max(every/1000, time.Minute)
}

// late reports whether the pass should have ended.
func (p *plan) late(now time.Time, every time.Duration) bool {
	return every > 0 && now.Sub(p.Pass.Begun) > every
}

// until returns the time until the pass has the given age. It returns 0 if the clock was set back before its beginning.
func (p *plan) until(now time.Time, age time.Duration) time.Duration {
	if now.Before(p.Pass.Begun) {
		return 0
	}
	return age - now.Sub(p.Pass.Begun)
}

// add adds the result of a step that began at from. What the pass has read before does not count again.
func (p *plan) add(from chunkstore.ScrubPlace, r *chunkstore.Scrubbed) {
	span := chunkstore.ScrubSpan{From: from, To: r.Next}
	if _, ok := p.unread(span); ok {
		p.Pass.Blocks += r.Blocks
		p.Pass.Space += r.Space
		p.cover(span)
	}
}

// end ends the pass, and begins the next one.
func (p *plan) end(now time.Time) {
	p.Last = p.Pass
	p.Last.Ended = now
	p.Begin(now, false)
}

// ask replaces the current pass by one that an admin has asked for. The new pass takes over the latest findings, because
// a leader that was asked earlier may have had them read and repaired already.
func (p *plan) ask(now time.Time) {
	old := p.Pass.Begun
	p.Begin(now, true)
	for i := range p.Found {
		if f := &p.Found[i]; f.Pass.Equal(old) && now.Sub(f.At) < askingTime {
			f.Pass, f.At = now, now
			p.count(f, 1)
		}
	}
}

// count adds a finding n times to the sums of the current pass.
func (p *plan) count(f *chunkstore.ScrubFinding, n int64) {
	if p.Pass.Bad += n; f.Repaired {
		p.Pass.Repaired += n
	}
}

// index returns the position of a version in Found, or -1.
func (p *plan) index(b *chunkstore.BadVersion) int {
	return slices.IndexFunc(p.Found, func(f chunkstore.ScrubFinding) bool { return sameVersion(&f.BadVersion, b) })
}

// found records bad versions. Each counts once in a pass, although the target may read it both alone and for its leader.
func (p *plan) found(bad []chunkstore.BadVersion, now time.Time) {
	p.Pass.Bad += int64(len(bad))
	for _, b := range bad {
		if i := p.index(&b); i >= 0 {
			if p.Found[i].Pass.Equal(p.Pass.Begun) {
				p.count(&p.Found[i], -1)
			}
			p.Found = slices.Delete(p.Found, i, i+1)
		}
		p.Found = append(p.Found, chunkstore.ScrubFinding{BadVersion: b, At: now, Pass: p.Pass.Begun})
	}
	excess := len(p.Found) - maxFindings
	p.Found = slices.DeleteFunc(p.Found, func(f chunkstore.ScrubFinding) bool {
		if excess <= 0 || !f.Repaired {
			return false
		}
		excess--
		return true
	})
	p.Found = slices.Delete(p.Found, 0, max(len(p.Found)-maxUnrepaired, 0))
}

// repaired marks the findings for the given versions as repaired.
func (p *plan) repaired(whole []chunkstore.BadVersion) {
	for i := range p.Found {
		f := &p.Found[i]
		if f.Repaired || !slices.ContainsFunc(whole, func(b chunkstore.BadVersion) bool { return sameVersion(&f.BadVersion, &b) }) {
			continue
		}
		f.Repaired = true
		if f.Pass.Equal(p.Last.Begun) {
			p.Last.Repaired++
		} else if f.Pass.Equal(p.Pass.Begun) {
			p.Pass.Repaired++
		}
	}
}

// toRepair returns the versions that were found bad and are not repaired yet.
func (p *plan) toRepair() (bad []chunkstore.BadVersion) {
	for _, f := range p.Found {
		if !f.Repaired {
			bad = append(bad, f.BadVersion)
		}
	}
	return bad
}

func sameVersion(a, b *chunkstore.BadVersion) bool {
	return a.Key == b.Key && a.Tag == b.Tag && a.Kind == b.Kind
}
