package session

import (
	"context"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// recallOf returns an event as a recall. It reports false for an event that this version does not know.
func recallOf(id rfs.SessionID, e *metapb.Event) (grant.Recall, bool) {
	r := grant.Recall{Holder: id, Number: e.GetNumber()}
	if w := e.GetSizeWanted(); w != nil {
		if r.Object, r.Kind = rfs.InodeID(w.GetInode()), grant.Size; w.GetRanges() {
			r.Kind = grant.Range
		} else if x := w.GetPages(); x != nil {
			r.Kind, r.Span = grant.Pages, grant.Span{From: x.GetFrom(), To: x.GetTo()}
		}
		return r, true
	}
	p := e.GetRecall()
	r.Object, r.At = rfs.InodeID(p.GetInode()), p.GetAt()
	switch {
	case p.GetNames():
		r.Kind, r.AllNames = grant.Names, p.GetWhole()
	case p.GetYield():
		r.Kind = grant.Writes
	case p.GetLocks():
		r.Kind = grant.Locks
	default:
		r.Kind, r.Keep = grant.File, grant.Mode(p.GetMode())
	}
	return r, p != nil
}

// answerTo returns the answer to the recall of a replicated grant.
func answerTo(r grant.Recall) *metapb.RecallDone {
	done := &metapb.RecallDone{Inode: uint64(r.Object), Mode: uint32(r.Keep), At: r.At}
	if r.Kind == grant.Locks {
		done.Mode = uint32(attr.CacheNames) // the highest mode: the session keeps its cache of the file
	}
	return done
}

// answerRecall reports what only this session knows within the scope of a recall, and then answers it.
func (c *Client) answerRecall(ctx context.Context, ev *attr.Events, r grant.Recall) (err error) {
	if !r.Kind.Replicated() {
		done := &metapb.EventDone{Number: r.Number}
		_ = c.backlog.Flush(ctx, r.Object)
		switch {
		case attr.ReservedIn(r.Object) != 0: // a quota is full, and the session may have freed some of it
			if ev.SizeWanted != nil { // the client closes the files that no program has open
				ev.SizeWanted(r.Object)
			}
			_ = c.backlog.Flush(ctx)
			c.names.Quota.Correct(ctx, attr.ReservedIn(r.Object))
		case r.Kind == grant.Size && ev.SizeWanted != nil:
			ev.SizeWanted(r.Object)
		case r.Kind == grant.Range && ev.RangesWanted != nil:
			done.Pages = ev.RangesWanted(r.Object, r.Number)
			done.Keeps = ev.PagesWanted != nil && ev.PagesWanted(r.Object, attr.Range{})
		case r.Kind == grant.Pages && ev.PagesWanted != nil:
			ev.PagesWanted(r.Object, attr.Range(r.Span))
		}
		_, err = c.service.Query(ctx, &metapb.Query{Session: uint32(r.Holder), Op: &metapb.Query_EventDone{EventDone: done}}, 0)
		return err
	}
	done := answerTo(r)
	switch r.Kind {
	case grant.Names:
		if c.names.Recalled(ctx, done, r.AllNames) {
			return nil
		}
	case grant.File, grant.Writes:
		if recall := (attr.Recall{Inode: r.Object, Mode: attr.CacheMode(r.Keep), At: r.At}); r.Kind == grant.Writes && ev.Yield != nil {
			done.Yielded = c.names.Sender.Publish(ctx, r.Object) == nil && ev.Yield(recall) && c.backlog.Flush(ctx, r.Object) == nil
		} else if ev.Recall != nil {
			ev.Recall(recall)
		}
		// The client may have forgotten the file, and the next writer must not overtake its last report.
		if err := c.backlog.FlushReport(ctx, r.Object); err != nil {
			return err
		}
		defer c.home.recall(ctx, done, false)()
	case grant.Locks:
		defer c.home.recall(ctx, done, true)()
	}
	_, err = c.service.Retry(ctx, &metapb.Command{Session: uint32(r.Holder), Op: &metapb.Command_RecallDone{RecallDone: done}})
	return err
}
