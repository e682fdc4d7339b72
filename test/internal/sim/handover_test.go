package sim

import (
	"testing"
	"time"

	"rfs/client/resume"
)

// The sync of a handover finds a loss. The program's own fsync still fails, whichever process serves it.
func TestAHandoverHidesNoLoss(t *testing.T) {
	tell(t, func(s *story) {
		old, endOld := s.returner("r", 0)
		defer endOld()
		next, endNext := s.returner("next", 0)
		defer endNext()
		f, b := old.busy(), s.actor("b")
		s.must(f.Sync(s.ctx))
		time.Sleep(untilFlushed)
		b.putAt("r", []byte("new"), 0)
		b.cutFromTargets(awayTime)
		s.crashTargets()
		x, err := old.Export(s.ctx, []*resume.File{f})
		s.must(err)
		files, err := next.Import(s.ctx, &x)
		s.must(err)
		if s.syncFailsOnce(f); files[0].Sync(s.ctx) == nil {
			s.Error("the successor's fsync succeeds for lost bytes")
		}
		s.must(files[0].Sync(s.ctx))
	})
}
