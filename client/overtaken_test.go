package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client"
	"rfs/node"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// A file is truncated and written anew while the READ for its old bytes is on its way. The reader gets the new
// content, not zeros or an error.
func TestATruncationOvertakesARead(t *testing.T) {
	for _, packed := range []bool{false, true} {
		for _, sameClient := range []bool{false, true} {
			for _, anew := range []string{"", "new"} {
				t.Run(fmt.Sprintf("packed %v, same client %v, %q", packed, sameClient, anew), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) { testATruncationOvertakesARead(t, packed, sameClient, anew) })
				})
			}
		}
	}
}

// overtakable returns a client that calls the function in meanwhile before its next READ.
func overtakable(t *testing.T, d *node.DevCluster) (_ *client.FS, meanwhile *atomic.Pointer[func()]) {
	c, err := d.Connect()
	if err != nil {
		t.Fatal(err)
	}
	meanwhile = new(atomic.Pointer[func()])
	tap := metatest.Tap(c.Transport, func(_ transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			if op == wire.OpRead {
				if do := meanwhile.Swap(nil); do != nil {
					(*do)()
				}
			}
			return call(ctx, op, hdr, src, dst)
		}
	})
	reader, err := client.New(t.Context(), client.Config{Meta: c.Meta, Transport: tap, Arena: c.Arena, SlowRead: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(reader.Close(context.Background()), c.Close()); err != nil {
			t.Error(err)
		}
	})
	return reader, meanwhile
}

func testATruncationOvertakesARead(t *testing.T, packed, sameClient bool, anew string) {
	d := newCluster(t)
	reader, meanwhile := overtakable(t, d)
	writer := reader
	if !sameClient {
		writer = newClient(t, d)
	}
	const name = "/run/9"
	if lastRun(t, writer, 10); !packed {
		f := putOver(t, writer, name, pattern(1, 1000))
		mustSync(t, f)
		mustClose(t, f)
	}
	f := openPath(t, reader, name, client.OpenRead)
	meanwhile.Store(new(func() { mustClose(t, putOver(t, writer, name, []byte(anew))) }))
	p := make([]byte, unit)
	if n, err := f.ReadAt(t.Context(), p, 0); !errors.Is(err, io.EOF) || string(p[:n]) != anew {
		t.Errorf("read %d bytes, %.20q: %v", n, p[:n], err)
	}
}

// The truncation waits for the recall of the pages only for a second, and the recall for the read.
func TestATruncationOvertakesAReadOfLeasedPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCluster(t)
		reader, meanwhile := overtakable(t, d)
		w := createFile(t, newClient(t, d), "/f")
		writeAt(t, w, bytes.Repeat([]byte("x"), 3*4096), 0)
		mustSync(t, w)
		r := openPath(t, reader, "/f", client.OpenRead)
		meanwhile.Store(new(func() { metatest.OK(t, w.Truncate(t.Context(), 100)) }))
		n, pages, err := r.LeasePages(t.Context(), make([]byte, 4096), 0, nil)
		if n != 100 || !errors.Is(err, io.EOF) || pages.Recalled() == nil {
			t.Errorf("read %d bytes: %v", n, err)
		}
		pages.Dropped()
	})
}
