// Package random draws random numbers from crypto/rand. A test can seed that source
// for a whole process (testing/cryptotest), so the simulator can replay all nonces and
// pauses.
package random

import (
	crand "crypto/rand"
	"encoding/binary"
	"math/rand/v2"
	"time"
)

type source struct{}

func (source) Uint64() uint64 {
	var b [8]byte
	_, _ = crand.Read(b[:]) // never fails
	return binary.LittleEndian.Uint64(b[:])
}

// shared may be used by any goroutine, because its source has no state.
var shared = rand.New(source{})

// Uint64 returns a random number.
func Uint64() uint64 { return shared.Uint64() }

// Fraction returns a random number in [0, 1).
func Fraction() float64 { return shared.Float64() }

// Duration returns a random duration in [0, d).
func Duration(d time.Duration) time.Duration { return time.Duration(shared.Int64N(int64(d))) }
