package sim

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"rfs/client"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// In some of the files, the targets of the write have not got the TRIM, but the third member of their slot has.
func TestASlowClockWritesBeyondATruncation(t *testing.T) { writeBeyondATruncation(t, 0) }

func TestAClockHoursBehindWritesBeyondATruncation(t *testing.T) {
	writeBeyondATruncation(t, 2*time.Hour)
}

func writeBeyondATruncation(t *testing.T, behind time.Duration) {
	const files, at = 16, 2 * stripeSize
	const overlays = 20 // so many that the slot's leader asks all members, to fold them
	tellSeed(t, 2, placement.Newest, func(s *story) {
		spec := attr.PoolSpec{Name: "narrow", Scheme: placement.Scheme{K: 2, M: 1}, Slots: 16, Unit: stripeSize / 2, Cell: cell}
		pool, err := s.c.admin.CreatePool(s.ctx, spec)
		s.must(err)
		_, err = s.c.admin.OpenSession(s.ctx, "admin", attr.Events{})
		s.must(errors.Join(err, s.c.admin.SetPool(s.ctx, s.dir, pool), s.c.admin.CloseSession(s.ctx)))
		hosts := []string{"a", "b", "c", "d", "e", "f"}
		slices.SortFunc(hosts, func(a, b string) int { return s.c.clock(a)().Compare(s.c.clock(b)()) })
		s.c.jumps.Store(hosts[0], -behind)
		slow, fast := s.actor(hosts[0]), s.actor(hosts[len(hosts)-1])
		time.Sleep(time.Minute) // targets refuse tags from before their start
		for i := range files {
			name := fmt.Sprint(i)
			fast.put(name, letters(stripeSize+1))
			f := fast.open(name, client.OpenWrite)
			_, err := f.Setattr(s.ctx, attr.SetAttr{Size: new(int64(stripeSize))})
			s.must(errors.Join(err, f.Close(s.ctx)))
			for n := range overlays {
				slow.putAt(name, letters(1), int64(at+n))
			}
		}
		time.Sleep(time.Minute)
		reader := s.actor("reader")
		for i := range files {
			reader.expect(fmt.Sprint(i), slices.Concat(letters(stripeSize), make([]byte, at-stripeSize), letters(overlays)))
		}
	})
}
