package fair

import (
	"cmp"
	"encoding/binary"
	"slices"
	"time"
)

// Mean returns how long a request has waited on average.
func (w Wait) Mean() time.Duration { return time.Duration(w.Load / w.Rate * float64(time.Second)) }

// Sum adds up the waits of equal pairs. Waits because of another key come first, and then the higher Load. A storm's
// wait for itself would otherwise hide its victims.
func Sum(all []Wait) (sums []Wait) {
	at := map[[2]Key]int{}
	for _, w := range all {
		if i, ok := at[[2]Key{w.Key, w.Behind}]; ok {
			sums[i].Rate, sums[i].Load = sums[i].Rate+w.Rate, sums[i].Load+w.Load
		} else {
			at[[2]Key{w.Key, w.Behind}], sums = len(sums), append(sums, w)
		}
	}
	own := func(w Wait) int {
		if w.Key == w.Behind {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(sums, func(a, b Wait) int { return cmp.Or(own(a)-own(b), cmp.Compare(b.Load, a.Load)) })
	return sums
}

// maxReported keeps a report at 1 KiB.
const maxReported = 32

// Report encodes the first waits of Sum(all), for a heartbeat or a status. Each takes 32 bytes, little-endian:
//
//	user 4 | job 4 | user behind whom it waits 4 | that job 4 | rate, float 8 | load, float 8
func Report(all []Wait) []byte {
	all = Sum(all)
	b, _ := binary.Append(nil, binary.LittleEndian, all[:min(len(all), maxReported)]) // a Wait has a fixed size
	return b
}

// ParseReport decodes a Report. It leaves out entries that make no sense.
func ParseReport(b []byte) []Wait {
	all := make([]Wait, min(len(b)/binary.Size(Wait{}), maxReported))
	_, _ = binary.Decode(b, binary.LittleEndian, all) // b is long enough
	return slices.DeleteFunc(all, func(w Wait) bool { return !(w.Rate > 0 && w.Load >= 0 && w.Rate+w.Load < 1e15) })
}
