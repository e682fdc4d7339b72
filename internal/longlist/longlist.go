// Package longlist fetches a target's list of versions, whose length the caller cannot know in advance. A stripe with
// many overlays could otherwise never be listed, folded or synced.
package longlist

import (
	"rfs/transport"
	"rfs/transport/wire"
)

// Fetch calls ask, which must send the request with a buffer of the given size. While the target answers that its
// list does not fit, Fetch calls ask again with a larger size. It returns the error of the last call.
func Fetch(size int, ask func(size int) (transport.Reply, error)) error {
	for {
		rep, err := ask(size)
		need := wire.TooLong(rep.Status, rep.Header)
		if need <= size || size >= transport.MaxPayload {
			return err
		}
		size = min(2*need, transport.MaxPayload) // leaves room for new versions
	}
}
