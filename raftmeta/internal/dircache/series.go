package dircache

import (
	"fmt"
	"iter"
	"maps"
	"strconv"
	"strings"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Claims ahead. A name of a joint directory must be claimed before it changes, which costs a query. Programs that make
// many files mostly number them, so the session claims the next names of a series in the background, as read-ahead
// fetches the next bytes:
//
//	changed         out.7.0010.h5  out.7.0020.h5  out.7.0030.h5  out.7.0040.h5
//	claimed ahead   out.7.0050.h5 ... out.7.0100.h5
//
// Each number in a name puts it into one series, and the oldest of these counts. The ranks of a node also form the
// series out.*.0040.h5, but that is younger than out.7.*.h5, and would lead to the names of the next node. A long
// series counts whatever its age, since it is a program's inner loop: ranks do not keep their order for long.
//
// These are claims like all others, so a wrong guess only costs time: the session that wants the name recalls the
// directory. After such an early recall a series has to be twice as long.
const (
	// leastSteps is how many equal steps make a series.
	leastSteps = 3
	// longSeries is how many times as many make it long.
	longSeries = 4
	// maxDoubts bounds how often early recalls double leastSteps.
	maxDoubts = 8
	// earlyRecall is the number of changes before which a recall is early.
	earlyRecall = 256
	// claimWindow bounds the names that a series has claimed ahead. The service answers as many look-ups at once.
	claimWindow = 64
	// maxGuesses bounds the unused claims in a directory, which take memory of the leader.
	maxGuesses = 2048
	// guessReviews is how many reviews an unused claim lasts, and seriesReviews an unused series.
	guessReviews, seriesReviews = 50, maxPatience
	// maxCounters bounds the numbers in a name that may be counters.
	maxCounters = 6
)

// A pattern is a name without one of its numbers.
type pattern struct {
	before, after string
	existing      bool // the names exist before they change
}

// A counter is that number. It is filled up with zeros to width digits.
type counter struct {
	value int64
	width int
}

func (p pattern) name(n counter) string {
	return fmt.Sprintf("%s%0*d%s", p.before, n.width, n.value, p.after)
}

// A series has the names of one pattern that the session has changed.
type series struct {
	last   counter
	stride int64
	steps  int // in a row, of that stride
	ahead  int // names after the last one that were asked for
	began  int // localDir.done at the first name
	review int // joint.reviews at the last one
}

// patternsOf yields the patterns of a name, from its end.
func patternsOf(name string, existing bool) iter.Seq2[pattern, counter] {
	const digits = "0123456789"
	return func(yield func(pattern, counter) bool) {
		before := name
		for range maxCounters {
			end := strings.LastIndexAny(before, digits) + 1
			if end == 0 {
				return
			}
			before = strings.TrimRight(name[:end], digits)
			value, err := strconv.ParseInt(name[len(before):end], 10, 64)
			n := counter{value: value}
			if name[len(before)] == '0' {
				n.width = end - len(before)
			}
			if err == nil && !yield(pattern{before, name[end:], existing}, n) {
				return
			}
		}
	}
}

// advance takes in the next name.
func (s *series) advance(to counter) {
	switch stride := to.value - s.last.value; stride {
	case 0:
	case s.stride:
		s.steps, s.ahead = s.steps+1, max(s.ahead-1, 0)
	default:
		s.stride, s.steps, s.ahead = stride, 1, 0
	}
	s.last = to
}

// follow takes in the name of the directory's change number done. It returns the names to claim, if the name's series
// has so many steps, and has used half of its window.
func (j *joint) follow(name string, existing bool, done, steps int) (next []string) {
	var best series
	var its pattern
	for p, n := range patternsOf(name, existing) {
		s, known := j.series[p]
		if !known {
			s = series{last: n, began: done}
		}
		s.advance(n)
		s.review = j.reviews
		j.series[p] = s
		if long := longSeries * steps; best.steps < long && (best.began == 0 || s.began < best.began || s.steps >= long) {
			best, its = s, p
		}
	}
	window := min(2*best.steps, claimWindow)
	if best.steps < steps || best.ahead > window/2 || len(j.guesses) >= maxGuesses {
		return nil
	}
	for ; best.ahead < window; best.ahead++ {
		n := best.last
		if n.value += int64(best.ahead+1) * best.stride; n.value >= 0 {
			next = append(next, its.name(n))
		}
	}
	j.series[its] = best
	return next
}

// expire forgets the series and guesses that were not used. Their claims then go back like others.
func (j *joint) expire() {
	j.reviews++
	maps.DeleteFunc(j.series, func(_ pattern, s series) bool { return j.reviews-s.review > seriesReviews })
	maps.DeleteFunc(j.guesses, func(_ string, review int) bool { return j.reviews-review > guessReviews })
}

// claimAfter claims the names that may follow those of a change in d and nd, before the cache has it. mu is held.
func (c *Cache) claimAfter(change *deferred, d, nd *localDir) {
	if d.joint == nil && nd.joint == nil || !c.service.Has(placement.Version7) {
		return
	}
	for _, at := range attr.Subjects(change.cmd) {
		if len(at.Name) > 0 {
			c.claimAhead(c.dirs[rfs.InodeID(at.Inode)], string(at.Name))
		}
	}
	if f := c.files[rfs.InodeID(change.cmd.GetCreate().GetOver())]; f != nil {
		c.claimAhead(f.dir, f.name)
	}
}

// claimAhead is claimAfter for one name. mu is held.
func (c *Cache) claimAhead(d *localDir, name string) {
	if d == nil || d.joint == nil || d.kept.leaving {
		return
	}
	j, dir, existing := d.joint, d.attr.Inode, d.names[name] != nil
	if _, guessed := j.guesses[name]; guessed {
		claimedAhead.Inc()
		if delete(j.guesses, name); j.others { // it stands for the answer that the look-up would have got
			j.alone = 0
		}
	}
	var asked []question
	all := &metapb.Queries{}
	for _, next := range j.follow(name, existing, d.done, leastSteps<<c.try(dir).doubts) {
		at := spot{dir, next}
		if _, has := j.claims[next]; has || c.asked[at] > 0 || len(next) > rfs.MaxName {
			continue
		}
		j.guesses[next] = j.reviews
		asked, all.All = append(asked, c.newQuestion(at)), append(all.All, j.lookup(at, existing))
	}
	if len(asked) > 0 {
		c.service.Go(func() { c.claimAll(asked, all) })
	}
}

// claimAll sends look-ups together, and keeps the answers that have claims. It recalls nothing.
func (c *Cache) claimAll(asked []question, all *metapb.Queries) {
	const answerBytes = 256
	rep, _ := c.service.Query(c.service.Context(), &metapb.Query{Op: &metapb.Query_Queries{Queries: all}}, len(asked)*answerBytes)
	for i, q := range asked {
		if i < len(rep.GetBatch()) { // else there is no claim, and the program's look-up asks again
			q.rep = rep.GetBatch()[i]
		}
		a := attr.FromPB(q.rep.GetAttr())
		c.addRead(&a)
		c.recordAnswer(q, &a, metapb.Error(wire.OpMeta, wire.Status(q.rep.GetStatus()), q.rep))
	}
}
