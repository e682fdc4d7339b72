package sim

import (
	"context"
	"errors"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// Some users give a truncation up once the metadata service has recorded it, as programs do that are killed. Other clients finish
// it, and it must not take what they write after that. (Clients of release 0.1 lose such bytes, so that none takes part.)

// recordedKey is the key of a context's func() that is to be called when a truncation is recorded.
type recordedKey struct{}

// impatientMeta is the metadata service to a client whose users may give truncations up.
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

// over returns when a truncation that was given up has cut a grain off at the latest: before the end of any write that began later.
func (h *history) over(o *op, grain int) int64 {
	end := o.ret
	for _, w := range h.ops {
		if !w.read && !w.maybe && w.id != 0 && w.file == o.file && w.call > o.recorded && w.off <= grain && grain < w.off+w.n {
			end = min(end, w.ret)
		}
	}
	return end
}
