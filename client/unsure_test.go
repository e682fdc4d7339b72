package client_test

import (
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client"
	"rfs/internal/simnet"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// Readers notice a loss only before Filled.End, and only overwrites before it are synced without a command.
func TestSyncedBytesStayFilledWhenASecondWriterComes(t *testing.T) {
	for _, who := range []string{"the same client", "another client"} {
		t.Run(who, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newCluster(t)
				a := newClient(t, d)
				b := a
				if who == "another client" {
					b = newClient(t, d)
				}
				f := createFile(t, a, "/log")
				writeAt(t, f, []byte("one\n"), 0)
				mustSync(t, f)
				g, err := b.Open(t.Context(), f.Inode(), client.OpenWrite)
				metatest.OK(t, err)
				metatest.OK(t, g.Close(t.Context()))
				writeAt(t, f, []byte("two\n"), 4)
				mustSync(t, f)
				metatest.OK(t, f.Close(t.Context()))
				got, err := newClient(t, d).Getattr(t.Context(), f.Inode())
				if want := (attr.Filled{End: 8, Last: 8}); got.Filled != want {
					t.Errorf("the closed file has %+v, want %+v: %v", got.Filled, want, err)
				}
			})
		})
	}
}

// The close does not wait, so another client's open can reach the service before the report that the bytes are sure.
func TestSyncedBytesStayFilledWhenTheNextWriterFollowsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCluster(t)
		a, b := newClient(t, d), newClient(t, d)
		f := createFile(t, a, "/log")
		writeAt(t, f, []byte("one\n"), 0)
		mustSync(t, f)
		metatest.OK(t, f.Close(t.Context()))
		g, err := b.Open(t.Context(), f.Inode(), client.OpenWrite)
		metatest.OK(t, err)
		writeAt(t, g, []byte("two\n"), 4)
		mustSync(t, g)
		metatest.OK(t, g.Close(t.Context()))
		time.Sleep(time.Second)
		got, err := newClient(t, d).Getattr(t.Context(), f.Inode())
		if want := (attr.Filled{End: 8, Last: 8}); got.Filled != want {
			t.Errorf("the closed file has %+v, want %+v: %v", got.Filled, want, err)
		}
	})
}

// The second writer's open can even come before the size of the fsync.
func TestSyncedBytesStayFilledWhenASecondWriterComesAtOnce(t *testing.T) {
	for lead := time.Duration(0); lead < 8*simnet.Latency; lead += simnet.Latency {
		synctest.Test(t, func(t *testing.T) {
			d := newCluster(t)
			a, b := newClient(t, d), newClient(t, d)
			f := createFile(t, a, "/log")
			mustSync(t, f)
			writeAt(t, f, []byte("one\n"), 0)
			var syncing sync.WaitGroup
			syncing.Go(func() { time.Sleep(lead); mustSync(t, f) })
			g := openFile(t, b, f.Inode())
			syncing.Wait()
			metatest.OK(t, errors.Join(f.Close(t.Context()), g.Close(t.Context())))
			if got, err := b.Getattr(t.Context(), f.Inode()); got.Filled.Sure() != 4 {
				t.Errorf("the open leads by %v, and the file has %+v: %v", lead, got.Filled, err)
			}
		})
	}
}

// A report with unsure bytes keeps their run. A truncation must end it, or a hole would pass for lost bytes.
func TestAHoleInPlaceOfUnsureBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCluster(t)
		f := createFile(t, newClient(t, d), "/f")
		writeAt(t, f, pattern(1, 1000), 0)
		mustSync(t, f)
		metatest.OK(t, errors.Join(f.Truncate(t.Context(), 10), f.Truncate(t.Context(), 2000), f.Close(t.Context())))
		if got, err := newClient(t, d).Getattr(t.Context(), f.Inode()); got.Filled.End > 10 {
			t.Errorf("the file has %+v: %v", got.Filled, err)
		}
	})
}
