package sim

import (
	"errors"
	"testing"
	"time"

	"rfs/client"
)

// Two nodes append to a log by turns, each with an fsync. The second dies while a stat has published its last line.
func TestALogThatChangedHandsHasNoZerosAfterADeath(t *testing.T) {
	tell(t, func(s *story) {
		a, b, c := s.actor("a"), s.actor("b"), s.actor("c")
		f := a.open("log", client.OpenWrite|client.OpenAppend)
		_, err := f.WriteAt(s.ctx, []byte("one\n"), 0)
		s.must(errors.Join(err, f.Sync(s.ctx)))
		g := b.open("log", client.OpenWrite|client.OpenAppend)
		s.must(f.Close(s.ctx))
		time.Sleep(time.Minute)
		_, err = g.WriteAt(s.ctx, []byte("two\n"), 0)
		s.must(errors.Join(err, g.Sync(s.ctx), g.Close(s.ctx)))
		time.Sleep(time.Minute)
		g = b.open("log", client.OpenWrite|client.OpenAppend)
		for _, d := range s.c.stores {
			s.c.net.Cut(b.m.host.Name, d.name, time.Hour)
		}
		_, err = g.WriteAt(s.ctx, []byte("three\n"), 0)
		s.must(err)
		_, err = c.Getattr(s.ctx, g.Inode())
		s.must(err)
		b.m.host.Kill(true)
		c.expect("log", []byte("one\ntwo\n"))
	})
}
