package sim

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"rfs/client"
	"rfs/placement"
)

// bootInADispute restarts a server whose clock is ahead, while one replica agrees with it and another is down.
func (s *story) bootInADispute() (absent *daemon) {
	s.c.jumps.Store(s.c.metas[0].name, 2*time.Hour)
	s.c.jumps.Store(s.c.stores[0].name, 2*time.Hour)
	for _, d := range s.c.metas { // a leader remembers the clocks that it has read
		s.c.crash(d, s.c.rand(1))
	}
	s.c.startMeta(s.c.metas[0])
	s.c.startMeta(s.c.metas[1])
	s.c.crash(s.c.stores[0], s.c.rand(1))
	s.c.startStore(s.ctx, s.c.stores[0])
	time.Sleep(10 * time.Second)
	return s.c.metas[2]
}

func TestWritesOutlastADisputeAboutTheTime(t *testing.T) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		absent := s.bootInADispute()
		a := s.actor("a")
		defer time.AfterFunc(time.Second, func() { s.c.startMeta(absent) }).Stop()
		a.put("f", letters(3*stripeSize))
		time.Sleep(2 * time.Minute)
		a.put("f", letters(100))
		a.sync("f")
		s.actor("b").expect("f", letters(3*stripeSize+100))
	})
}

// The slot's leader completes the writes that wait, which is slow. The client does not put up with that for ever.
func TestWritesFailInALongDisputeAboutTheTime(t *testing.T) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		s.bootInADispute()
		a, began := s.actor("a"), time.Now()
		var err error
		for i := 0; err == nil && i < 30; i++ {
			f := a.open(fmt.Sprint(i), client.OpenWrite)
			_, err = f.WriteAt(s.ctx, letters(3*stripeSize), 0)
			err = cmp.Or(err, f.Close(s.ctx))
		}
		took := time.Since(began)
		if !strings.Contains(fmt.Sprint(err), "set the clocks") || took.Round(time.Minute) != time.Minute {
			s.Errorf("the writes end after %v with %v", took, err)
		}
	})
}
