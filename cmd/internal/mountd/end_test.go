package mountd

import (
	"io"
	"math/rand/v2"
	"testing"
)

func TestAnUnmountHearsOfALoss(t *testing.T) {
	for _, lost := range []bool{false, true} {
		device := rand.Uint64()
		end, err := announceEnd(device)
		if err != nil {
			t.Fatal(err)
		}
		wait := awaitEndOf(t.Context(), device, "/scratch", io.Discard)
		if lost {
			tellLoss(end)
		}
		end.Close()
		if err := wait(); (err != nil) != lost {
			t.Errorf("lost: %v; the unmount gives %v", lost, err)
		}
	}
}
