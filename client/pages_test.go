package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"rfs/client"
)

// readPages reads n bytes at off as a mount does for its kernel, and returns how to say that the kernel has dropped
// them.
func readPages(t *testing.T, f *client.File, off int64, n int) ([]byte, *client.Pages) {
	t.Helper()
	p := make([]byte, n)
	n, pages, err := f.ReadPages(t.Context(), p, off)
	if err != nil && !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	return p[:n], pages
}

// bytesAt reads 4 bytes.
func bytesAt(t *testing.T, f *client.File, off int64) (p [4]byte) {
	t.Helper()
	if _, err := f.ReadAt(t.Context(), p[:], off); err != nil && !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	return p
}

// A call that changes bytes in the page cache of another client's kernel returns only when that kernel has dropped
// them.
func TestWritesWaitForPages(t *testing.T) { synctest.Test(t, testWritesWaitForPages) }

func testWritesWaitForPages(t *testing.T) {
	d := newCluster(t)
	a := createFile(t, newClient(t, d), "/pages")
	if _, pages := readPages(t, a, 0, 4096); pages != nil {
		t.Error("pages of a file that no other client has open are to be dropped")
	}
	stripe := a.Layout().StripeSize()
	b := openFile(t, newClient(t, d), a.Inode())
	writeAt(t, b, pattern(1, int(stripe)+8192), 0)
	for _, x := range []struct {
		name    string
		off, at int64 // of the page, and of new bytes
		change  func(context.Context) error
	}{
		{"write", 0, 10, func(ctx context.Context) error { _, err := b.WriteAt(ctx, []byte("new!"), 10); return err }},
		{"whole stripe", 4096, 0, func(ctx context.Context) error { _, err := b.WriteAt(ctx, pattern(2, int(stripe)), 0); return err }},
		{"append", stripe + 8192, stripe + 8192, func(ctx context.Context) error { _, _, err := b.Append(ctx, []byte("new!")); return err }},
		{"punch", 4096, 4096, func(ctx context.Context) error { return b.Punch(ctx, 4096, 100) }},
		{"store and msync", 0, 30, func(ctx context.Context) error {
			was := make([]byte, 100)
			if _, err := b.ReadAt(ctx, was, 0); err != nil {
				return err
			}
			now := append(append(bytes.Clone(was[:30]), "new!"...), was[34:]...)
			return errors.Join(b.WriteChanged(ctx, now, was, 0), b.Sync(ctx))
		}},
	} {
		t.Log(x.name)
		old := bytesAt(t, a, x.at)
		_, pages := readPages(t, a, x.off, 4096)
		if pages == nil {
			t.Fatal("the kernel may keep pages of a file that others write")
		}
		var dropped atomic.Bool
		done := make(chan error)
		go func() {
			err := x.change(t.Context())
			if !dropped.Load() {
				err = errors.Join(err, errors.New("it returned while the kernel of another client had an old page"))
			}
			done <- err
		}()
		for bytesAt(t, a, x.at) == old {
		}
		for range 20 { // the change is on the targets, and could have returned
			bytesAt(t, a, x.at)
		}
		dropped.Store(true)
		pages.Dropped()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

// Writes to other bytes, and writes of the client that has the pages, do not wait for them.
func TestPagesInNobodysWay(t *testing.T) { synctest.Test(t, testPagesInNobodysWay) }

func testPagesInNobodysWay(t *testing.T) {
	d := newCluster(t)
	a := createFile(t, newClient(t, d), "/pages-apart")
	b := openFile(t, newClient(t, d), a.Inode())
	writeAt(t, b, pattern(1, 32<<10), 0)
	_, pages := readPages(t, a, 4096, 4096)
	writeAt(t, a, []byte("mine"), 5000)
	writeAt(t, b, []byte("beside it"), 0)
	writeAt(t, b, []byte("beside it"), 8192)
	now := []byte("stored") // it may have to be written before a kernel can drop it
	if err := b.WriteChanged(t.Context(), now, make([]byte, len(now)), 4096); err != nil {
		t.Error(err)
	}
	pages.Dropped()
	writeAt(t, b, []byte("newest"), 4096)
	if got := bytesAt(t, a, 4096); string(got[:]) != "newe" {
		t.Errorf("%q", got)
	}
}

// A client that is gone has no pages.
func TestPagesEndWithTheSession(t *testing.T) { synctest.Test(t, testPagesEndWithTheSession) }

func testPagesEndWithTheSession(t *testing.T) {
	d := newCluster(t)
	b := createFile(t, newClient(t, d), "/pages-left")
	dies := newClient(t, d)
	a := openFile(t, dies, b.Inode())
	writeAt(t, b, pattern(1, 4096), 0)
	readPages(t, a, 0, 4096)
	if err := dies.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	writeAt(t, b, []byte("x"), 0)
}
