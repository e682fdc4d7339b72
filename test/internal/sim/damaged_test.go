package sim

import (
	"errors"
	"slices"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/metapb"
)

// wantDamaged checks the list of damaged files, and the counts for the alarm and the warning.
func (s *story) wantDamaged(lost, unsynced int, want ...string) {
	s.Helper()
	var got []string
	root := subtree.Scope{Service: s.c.admin, Dir: rfs.RootInode}
	s.must(root.Scan(s.ctx, &metapb.Scan{Filter: &metapb.Filter{Damaged: true}}, func(rep *metapb.SubtreeReply) error {
		for path := range rep.Paths() {
			got = append(got, path[len("d/"):])
		}
		return nil
	}))
	st, err := s.c.admin.LeaderStatus(s.ctx)
	s.must(err)
	slices.Sort(got)
	slices.Sort(want)
	if c := st.Census; !slices.Equal(got, want) || int(c.GetLost()) != lost || int(c.GetUnsynced()) != unsynced {
		s.Errorf("the damaged files are %q (%v), want %q", got, c, want)
	}
}

func TestAPowerCutWarnsOfUnreadableFiles(t *testing.T) {
	tell(t, func(s *story) {
		a := s.actor("a")
		a.put("whole", letters(2*stripeSize)) // the service does not hear that it is durable
		a.sync("whole")
		var lost []string
		for name := range a.putAll() {
			lost = append(lost, name)
		}
		s.powerCut(a)
		time.Sleep(untilFlushed)
		s.wantDamaged(0, len(lost), lost...)
		b := s.actor("b")
		for _, name := range lost {
			f := b.open(name, client.OpenRead)
			if _, err := f.ReadAt(s.ctx, make([]byte, 1), 0); !errors.Is(err, rfs.ErrCorrupt) {
				s.Errorf("%s: %v", name, err)
			}
			s.must(f.Close(s.ctx))
		}
		s.wantDamaged(0, len(lost), lost...)
		for _, name := range lost {
			s.must(b.open(name, client.OpenTruncate).Close(s.ctx))
		}
		time.Sleep(untilFlushed)
		s.wantDamaged(0, 0)
	})
}

func TestTheWarningEndsWhenTheWriterSendsItsBytesAgain(t *testing.T) {
	tell(t, func(s *story) {
		s.loseAppend()
		time.Sleep(15 * time.Second)
		s.wantDamaged(0, 1, "f")
		time.Sleep(90 * time.Second)
		s.wantDamaged(0, 0)
	})
}

// A member lacks stripes that are bad on all others. After a power cut no member of these slots ends its sync.
func TestALossIsLoudInASlotThatCannotSync(t *testing.T) {
	tell(t, func(s *story) {
		a, rng := s.actor("a"), s.c.rand(1)
		s.c.cutPower(s.c.stores[:1], rng, 0)
		a.put("f", letters(slots*stripeSize))
		a.sync("f")
		for _, d := range s.c.stores[1:] {
			d.run.stop() // otherwise the store would check the bytes after the power cut
			d.run.host.Kill(false)
			s.c.startStore(s.ctx, d)
		}
		s.c.cutPower(s.c.stores[1:], rng, 0)
		for _, d := range s.c.stores {
			for _, name := range filesOf(d.disk, "t/segments/*.data") {
				sectors, _ := d.disk.Written(name)
				for _, off := range sectors {
					s.must(d.disk.FlipBit(name, off, 0))
				}
			}
			s.c.startStore(s.ctx, d)
		}
		time.Sleep(70 * time.Second)
		s.wantDamaged(1, 0, "f")
	})
}
