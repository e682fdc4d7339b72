package transfer_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"rfs"
	"rfs/internal/tree/hashtree"
	"rfs/placement"
	"rfs/transfer"
)

// forfeit gives up two members of the first slot.
func (s *site) forfeit() {
	m := s.fs.Map()
	ids := m.Pools[0].Slots[0].Members[:2]
	for _, id := range ids {
		var number int
		_, err := fmt.Sscanf(m.NodeOf(id).Name, "node%d", &number)
		s.check(errors.Join(err, s.dev.StopTarget(number-1)))
	}
	_, err := s.dev.WaitMap(s.Context(), func(m *placement.Map) bool { return !slices.ContainsFunc(ids, m.IsUp) })
	s.check(errors.Join(err, s.meta.DeclareLost(s.Context(), ids[0]), s.meta.DeclareLost(s.Context(), ids[1])))
	_, err = s.dev.WaitMap(s.Context(), func(m *placement.Map) bool { return m.InSync(&m.Pools[0]) })
	s.check(err)
	_, err = s.meta.RefreshMap(s.Context()) // as a new command would
	s.check(err)
}

func TestNoHashAndNoPartOutlastsAForfeit(t *testing.T) {
	local := filepath.Join(t.TempDir(), "f")
	withTargets(t, 5, func(s *site) {
		s.check(os.WriteFile(local, bytes.Repeat([]byte("x"), 9<<20), 0o644))
		s.mkdirs("/hashed", "/resumed")
		c := transfer.Copier{FS: s.fs}
		_, err := c.Put(s.Context(), []string{local}, "/hashed", false)
		s.check(err)
		want, _ := s.hash("/hashed")
		ctx, interrupt := context.WithCancel(s.Context())
		c.Moved = func(int, int64) { interrupt() }
		if _, err := c.Put(ctx, []string{local}, "/resumed", false); !errors.Is(err, context.Canceled) {
			s.Fatalf("the interrupted put: %v", err)
		}
		s.forfeit()

		tree, err := hashtree.Open(s.Context(), s.at("/hashed"), hashtree.Options{Jobs: 2})
		s.check(err)
		defer tree.Close()
		if sum, err := tree.Hash(s.Context()); !errors.Is(err, rfs.ErrCorrupt) {
			s.Errorf("lost bytes have the hash %v: %v", sum, err)
		}
		_, err = c.Put(s.Context(), []string{local}, "/resumed", false)
		s.check(err)
		if got, _ := s.hash("/resumed"); got != want {
			s.Errorf("the resumed copy has the hash %v, want %v", got, want)
		}
	})
}
