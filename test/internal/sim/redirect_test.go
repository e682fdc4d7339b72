package sim

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"time"

	"rfs/client"
)

// The writer dies at each moment of its write-back, with or without the servers. Bytes that it has left below the extent
// must not appear later.
func TestAWriteOverSharedBytesLeavesTheOldOrTheNew(t *testing.T) {
	for _, power := range variants(true, false) {
		tell(t, func(s *story) {
			was, news := letters(3*cell), bytes.Repeat([]byte{1}, 100)
			is := slices.Concat(was[:cell], news, was[cell+100:])
			for delay, synced := 100*time.Microsecond, false; !synced; delay *= 2 {
				name := delay.String()
				a := s.actor(name)
				a.put(name, was)
				s.snapshot(name)
				f := a.open(name, client.OpenWrite)
				_, err := f.WriteAt(s.ctx, news, cell)
				s.must(err)
				done := make(chan error, 1)
				go func() { done <- f.Sync(s.ctx) }()
				time.Sleep(delay)
				synced = len(done) > 0 && <-done == nil
				if a.m.host.Kill(true); power {
					s.powerCut()
				}
				b := s.actor("after " + name)
				got, err := b.get(name)
				if err != nil || !bytes.Equal(got, is) && (synced || !bytes.Equal(got, was)) {
					t.Fatalf("after %v the file is neither old nor new, or has lost synced bytes: %v", delay, err)
				}
				f = b.open(name, client.OpenWrite)
				s.must(errors.Join(f.Truncate(s.ctx, cell+50), f.Truncate(s.ctx, 2*cell), f.Close(s.ctx)))
				b.expect(name, append(got[:cell+50], make([]byte, cell-50)...))
				s.must(s.c.unmount(s.ctx, b.m))
			}
		})
	}
}

// Appends after snapshots copy the earlier ones. These were durable, and stay so wherever the power fails.
func TestMergedGenerationsOutlastAPowerCut(t *testing.T) {
	tell(t, func(s *story) {
		want := letters(2 * cell)
		s.actor("first").put("log", want)
		for delay, closed := 200*time.Microsecond, false; !closed; delay *= 3 {
			a, line := s.actor(delay.String()), letters(100)
			s.snapshot("before" + delay.String())
			a.put("log", line)
			want = append(want, line...)
			s.snapshot("after" + delay.String())
			f, more := a.open("log", client.OpenWrite), letters(len(want)-2*cell)
			_, _, err := f.Append(s.ctx, more)
			s.must(err)
			done := make(chan error, 1)
			go func() { done <- f.Close(s.ctx) }()
			time.Sleep(delay)
			closed = len(done) > 0
			s.powerCut(a)
			b := s.actor("after " + delay.String())
			got, err := b.get("log")
			if err != nil || len(got) < len(want) || !bytes.HasPrefix(slices.Concat(want, more), got) {
				t.Fatalf("after %v the log has %d bytes, and had %d: %v", delay, len(got), len(want), err)
			}
			want = got
			s.must(s.c.unmount(s.ctx, b.m))
		}
	})
}

// The own object then ends before the last extent, or has nothing of the stripe.
func TestALostAppendCutsNoSharedBytes(t *testing.T) {
	tell(t, func(s *story) {
		a, was := s.actor("a"), letters(2*cell+100)
		names := []string{"written", "untouched"}
		for _, name := range names {
			a.put(name, was)
			a.sync(name)
		}
		s.snapshot("s")
		a.putAt("written", was[:10], 0)
		for _, name := range names {
			a.put(name, []byte("more"))
		}
		s.must(a.SyncDir(s.ctx, s.dir))
		time.Sleep(100 * time.Millisecond) // the sizes are reported
		s.powerCut(a)
		b := s.actor("b")
		for _, name := range names {
			b.expect(name, was)
		}
	})
}

func TestAWriteBehindALossLeavesItLost(t *testing.T) {
	tell(t, func(s *story) {
		a := s.actor("a")
		a.putRefused("f", letters(cell))
		a.put("f", letters(100))
		s.snapshot("s")
		a.putAt("f", []byte{1}, cell)
		f, p := a.open("f", client.OpenRead), make([]byte, 100)
		a.expectLost(f.Inode(), 0)
		if _, err := f.ReadAt(s.ctx, p, cell); err != nil || p[0] != 1 || !bytes.Equal(p[1:], letters(100)[1:]) {
			t.Errorf("the bytes behind the loss are %q: %v", p, err)
		}
	})
}
