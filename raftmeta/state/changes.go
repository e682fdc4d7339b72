package state

import (
	"io"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// changes buffers the writes of a Tx in front of its batch. The batch gets only the last value of each key, which
// matters when many new files each change the same directory and pack. It gets the keys sorted, because Pebble inserts
// them fastest that way.
type changes struct {
	*pebble.Batch
	values map[string][]byte // nil: the key is deleted
}

// Get implements pebble.Reader.
func (c *changes) Get(k []byte) ([]byte, io.Closer, error) {
	switch v, changed := c.values[string(k)]; {
	case !changed:
		return c.Batch.Get(k)
	case v == nil:
		return nil, nil, pebble.ErrNotFound
	default:
		return v, io.NopCloser(nil), nil
	}
}

// NewIter implements pebble.Reader.
func (c *changes) NewIter(o *pebble.IterOptions) (*pebble.Iterator, error) {
	if err := c.flush(); err != nil {
		return nil, err
	}
	return c.Batch.NewIter(o)
}

func (c *changes) flush() (err error) {
	for _, k := range slices.Sorted(maps.Keys(c.values)) {
		if v := c.values[k]; v != nil {
			err = c.Set([]byte(k), v, nil)
		} else {
			err = c.Delete([]byte(k), nil)
		}
		if err != nil {
			return err
		}
	}
	clear(c.values)
	return nil
}
