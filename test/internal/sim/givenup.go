package sim

import (
	"context"
	"errors"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// Some workers abandon a truncation as soon as the metadata service has recorded it, as a killed program would. Other
// clients then finish the truncation, and it must not remove what they write afterwards. Clients of release 0.1 do
// lose such bytes, so runs with an earlier release leave this out.

// recordedKey is the context key for a func() to call once the metadata service has recorded a truncation.
type recordedKey struct{}

// impatientMeta wraps a metadata client so that workers can abandon truncations.
type impatientMeta struct{ *session.Client }

func (m impatientMeta) Setattr(ctx context.Context, ino rfs.InodeID, set attr.SetAttr) (attr.Attr, error) {
	a, err := m.Client.Setattr(ctx, ino, set)
	if f, ok := ctx.Value(recordedKey{}).(func()); ok && err == nil {
		f()
	}
	return a, err
}

// giveUp truncates a file, and does not wait for the targets.
func (w *worker) giveUp(ctx context.Context, o *op, f file, size int64) error {
	impatient, cancel := context.WithCancel(ctx)
	defer cancel()
	impatient = context.WithValue(impatient, recordedKey{}, func() {
		o.recorded, _ = w.h.moment() // the metadata service has the truncation
		cancel()
	})
	err := f.Truncate(impatient, size)
	if o.recorded > 0 && ctx.Err() == nil && errors.Is(err, context.Canceled) {
		return errGaveUp
	}
	return err
}

var errGaveUp = errors.New("the user gave the truncation up")

// over returns the latest time at which the abandoned truncation o can have taken effect on a grain. It must take
// effect before the end of any write to that grain that began after o was recorded.
func (h *history) over(o *op, grain int) int64 {
	end := o.ret
	for _, w := range h.ops {
		if !w.read && !w.maybe && w.id != 0 && w.file == o.file && w.call > o.recorded && w.off <= grain && grain < w.off+w.n {
			end = min(end, w.ret)
		}
	}
	return end
}
