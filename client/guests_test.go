package client_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"rfs/client"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
)

// wantOpens compares the opens of a file that the service knows, once all closes have reached it.
func (l *lone) wantOpens(f *client.File, readers, writers uint32) {
	l.t.Helper()
	time.Sleep(3 * time.Second)
	var got attr.Opener
	for _, o := range metatest.Must[[]attr.Opener](l.t)(l.Meta().(*session.Client).Openers(l.t.Context(), f.Inode())) {
		got.Readers, got.Writers = got.Readers+o.Readers, got.Writers+o.Writers
	}
	if got.Readers != readers || got.Writers != writers {
		l.t.Errorf("%d readers and %d writers, want %d and %d", got.Readers, got.Writers, readers, writers)
	}
}

// again opens a file once more, and fails if that needs the service.
func (l *lone) again(f *client.File, flags client.OpenFlags) (next *client.File) {
	l.t.Helper()
	l.withoutService(func() { next = metatest.Must[*client.File](l.t)(l.Open(l.t.Context(), f.Inode(), flags)) })
	return next
}

// wantRecall has the other client change a file, which the handle must see.
func (l *lone) wantRecall(f *client.File, name string) {
	l.t.Helper()
	want := l.want["/run/"+name]
	compare(l.t, f, want, unit)
	w := metatest.Must[*client.File](l.t)(l.other.Open(l.t.Context(), f.Inode(), client.OpenWrite))
	want = append(want, "more"...)
	writeAt(l.t, w, want, 0)
	mustClose(l.t, w)
	compare(l.t, f, want, unit)
}

func TestOverlappingReadersShareOneOpen(t *testing.T) {
	runLone(t, func(t *testing.T, l *lone) {
		l.stat(l.other, "14") // the client loses the directory
		f := l.open("14", client.OpenRead)
		first, _ := f.Versions()
		for range 20 {
			next := l.again(f, client.OpenRead)
			if version, _ := next.Versions(); version != first || version == 0 {
				t.Fatalf("version %d after %d", version, first)
			}
			mustClose(t, f)
			f = next
		}
		l.wantOpens(f, 1, 0)
		w := l.again(f, client.OpenRead|client.OpenWrite|client.OpenReadFirst)
		writeAt(t, w, l.want["/run/14"][:1], 0)
		mustClose(t, w)
		l.wantOpens(f, 1, 0)
		l.wantRecall(f, "14")
		mustClose(t, f)
		l.wantOpens(f, 0, 0)
	})
}

func TestReadersOutlastTheWriterWhoseOpenTheyShare(t *testing.T) {
	for _, givesUp := range []bool{false, true} {
		runLone(t, func(t *testing.T, l *lone) {
			w := l.open("14", client.OpenWrite)
			a, b := l.again(w, client.OpenRead), l.again(w, client.OpenRead)
			l.wantOpens(w, 0, 1)
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			l.gate.noService.Store(givesUp)
			if err := w.Close(ctx); (err != nil) != givesUp {
				t.Errorf("close: %v", err)
			}
			l.gate.noService.Store(false)
			mustClose(t, a)
			l.wantOpens(b, 1, 0)
			l.wantRecall(b, "14")
			mustClose(t, b)
			l.wantOpens(b, 0, 0)
		})
	}
}

// The closes of earlier files stay in the backlog, so that each open waits for one command.
func TestAnOpenForWritingWaitsForNoClose(t *testing.T) {
	runLone(t, func(t *testing.T, l *lone) {
		f := l.open("12", client.OpenWrite)
		mustClose(t, f)
		for i := 13; i < 16; i++ {
			mustClose(t, l.open(fmt.Sprint(i), client.OpenWrite))
		}
		if all, err := l.other.Meta().(*session.Client).Openers(t.Context(), f.Inode()); len(all) != 1 || err != nil {
			t.Errorf("the first close had a command of its own: %v, %v", all, err)
		}
		l.wantOpens(f, 0, 0)
	})
}
