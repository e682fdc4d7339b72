package chunkstore

import "math"

// DiscardNow makes as many passes as it takes to discard the free space, without pauses.
func (s *Store) DiscardNow() (err error) {
	d := discarder{s: s, owed: math.MinInt64}
	for range quietPasses + 1 {
		err = d.pass()
	}
	return err
}
