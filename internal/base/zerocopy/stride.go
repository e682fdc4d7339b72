package zerocopy

import "iter"

// MaxRuns is the most runs of a Stride. Each costs the server a work request.
const MaxRuns = 8

// A Stride says where the bytes of one payload lie in a buffer. The cells of a shard lie so in a program's buffer,
// with those of the other shards between them:
//
//	| First | Gap | Run | Gap | Run | Gap | the rest |
//
// Run number MaxRuns takes all bytes that are left. Without a Gap there is only one run.
type Stride struct{ First, Run, Gap uint32 }

// Runs yields the offset in the buffer and the length of each run of a payload of n bytes.
func (s Stride) Runs(n int) iter.Seq2[int, int] {
	return func(yield func(at, n int) bool) {
		for i, at, run := 1, 0, int(s.First); n > 0; i++ {
			if run = min(run, n); s.Gap == 0 || i == MaxRuns {
				run = n
			}
			if !yield(at, run) {
				return
			}
			at, n, run = at+run+int(s.Gap), n-run, int(s.Run)
		}
	}
}

// A Strided is the dst of a call whose payload lies in several runs. Its method Bytes returns only the first run, so
// that a transport which knows no strides cannot write to a gap.
type Strided interface {
	// Runs returns the memory from the start of the first run to the end of the last, and the sum of their lengths.
	Runs() (span []byte, s Stride, n int)
}

// A Strider is a connection or a queue pair whose peer may be able to write to a Strided.
type Strider interface {
	// Strides reports whether it is. A call with a Strided fails if its link cannot carry it.
	Strides() bool
}

// Strides reports whether x is a Strider that can.
func Strides(x any) bool {
	s, ok := x.(Strider)
	return ok && s.Strides()
}
