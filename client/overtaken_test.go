package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client"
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

func testATruncationOvertakesARead(t *testing.T, packed, sameClient bool, anew string) {
	d := newCluster(t)
	c, err := d.Connect()
	if err != nil {
		t.Fatal(err)
	}
	var meanwhile atomic.Pointer[func()]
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
