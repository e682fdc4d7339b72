package client_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"rfs/client"
)

// Two clients were given the same bytes, and each writes back what it changed of them: both changes stay, over the
// border of a stripe too, and the file does not get longer by what nobody changed.
func TestWriteChanged(t *testing.T) { synctest.Test(t, testWriteChanged) }

func testWriteChanged(t *testing.T) {
	d := newCluster(t)
	a := createFile(t, newClient(t, d), "/changed")
	if a.Shared() {
		t.Error("a file that one client has open is shared")
	}
	stripe := int(a.Layout().StripeSize())
	was := pattern(1, stripe+100)
	writeAt(t, a, was, 0)
	b := openFile(t, newClient(t, d), a.Inode())
	if !a.Shared() || !b.Shared() {
		t.Error("a file that two write is not shared")
	}
	from, want := stripe-200, slices.Clone(was)
	for i, f := range []*client.File{a, b} {
		mine := append(slices.Clone(was[from:]), make([]byte, 50)...)
		for at := i * 7; at < 300; at += 14 {
			for j := range min(7, 300-at) {
				mine[at+j] ^= 0xff
				want[from+at+j] ^= 0xff
			}
		}
		if err := f.WriteChanged(t.Context(), mine, append(slices.Clone(was[from:]), make([]byte, 50)...), int64(from)); err != nil {
			t.Fatal(err)
		}
	}
	got := make([]byte, len(want)+50)
	n, _ := a.ReadAt(t.Context(), got, 0)
	if !bytes.Equal(got[:n], want) {
		t.Errorf("%d bytes, want %d, or they differ", n, len(want))
	}
}

// Scattered changes make one version for each stripe, and leave the bytes between them to another client. They can be
// read without a data target before they are folded.
func TestScatteredChanges(t *testing.T) { synctest.Test(t, testScatteredChanges) }

func testScatteredChanges(t *testing.T) {
	d := newCluster(t)
	clients := []*client.FS{newClient(t, d), newClient(t, d)}
	a := createFile(t, clients[0], "/scattered")
	was := pattern(1, 2*int(a.Layout().StripeSize()))
	writeAt(t, a, was, 0)
	want := slices.Clone(was)
	for i, f := range []*client.File{a, openFile(t, clients[1], a.Inode())} {
		mine := slices.Clone(was)
		for at := 3 * i; at < len(mine); at += 8 - 4*i {
			mine[at] ^= 0xff
			want[at] ^= 0xff
		}
		before := clients[i].Stats().PartialWrites
		if err := errors.Join(f.WriteChanged(t.Context(), mine, was, 0), f.Flush(t.Context())); err != nil {
			t.Fatal(err)
		}
		if n := clients[i].Stats().PartialWrites - before; n != 2 {
			t.Errorf("%d versions of 2 stripes", n)
		}
	}
	compare(t, a, want, 100_000)
	mustSync(t, a)
	for target := range 2 {
		if err := d.StopTarget(target); err != nil {
			t.Fatal(err)
		}
	}
	compare(t, a, want, 100_000)
}
