package fsck

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/pause"
	"rfs/internal/simnet"
	"rfs/placement"
	"rfs/transport/wire"
)

// More targets of a slot than it has parity shards are declared lost, and some return after all.
func TestLostTargetsReturn(t *testing.T) {
	simnet.Run(t, "one, after the rebuild", func(t *testing.T) { testLostTargetsReturn(t, 7, 3, 1) })
	simnet.Run(t, "all, after the rebuild", func(t *testing.T) { testLostTargetsReturn(t, 7, 3, 3) })
	simnet.Run(t, "all, to their places", func(t *testing.T) { testLostTargetsReturn(t, 4, 4, 4) })
}

func testLostTargetsReturn(t *testing.T, targets, dead, returning int) {
	const stripe, size = 128 << 10, 8 * 128 << 10
	c := startClusterOf(t, "", targets)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()
	fs, end := c.connect()
	want := map[string][]byte{}
	for _, path := range []string{"/same", "/patched", "/rewritten", "/cut", "/removed"} {
		c.write(fs, path, size)
		want[path] = bytes.Repeat([]byte(path), size/len(path)+1)[:size]
	}
	change := func(path string, do func(*client.File)) {
		f, err := fs.OpenPath(ctx, path, client.OpenWrite)
		c.ok(err)
		do(f)
		c.ok(errors.Join(f.Sync(ctx), f.Close(ctx)))
	}
	patch := func(path, text string) {
		change(path, func(f *client.File) {
			for off := int64(0); off < size; off += stripe {
				_, err := f.WriteAt(ctx, []byte(text), off)
				c.ok(err)
				copy(want[path][off:], text)
			}
		})
	}
	await := func(ok func(*placement.Map) bool) { _, err := c.WaitMap(ctx, ok); c.ok(err) }
	inSync := func(m *placement.Map) bool { return m.InSync(&m.Pools[0]) }
	changeAfterTheLoss := func() {
		fs, end = c.connect()
		defer end()
		patch("/patched", "after")
		patch("/rewritten", strings.Repeat("n", stripe))
		change("/cut", func(f *client.File) { c.ok(errors.Join(f.Truncate(ctx, 100), f.Truncate(ctx, size))) })
		clear(want["/cut"][100:])
		_, err := fs.Unlink(ctx, rfs.RootInode, "removed")
		c.ok(err)
		delete(want, "/removed")
	}
	c.write(fs, "/trimmed", size)
	trimmed, err := fs.Lookup(ctx, rfs.RootInode, "trimmed")
	c.ok(err)
	patch("/patched", "before the loss")
	before := fs.Map()
	end()

	lost, numbers := before.Pools[0].Slots[0].Members[:dead], make([]int, dead)
	for i, id := range lost {
		_, err := fmt.Sscanf(before.NodeOf(id).Name, "node%d", &numbers[i])
		c.ok(errors.Join(err, c.StopTarget(numbers[i]-1)))
	}
	await(func(m *placement.Map) bool { return m.UpTargets() == targets-dead })
	for _, id := range lost {
		c.ok(c.Admin().Meta.DeclareLost(ctx, id))
	}
	if targets > 4 {
		await(inSync)
		changeAfterTheLoss()
	}
	for _, n := range numbers[:returning] {
		c.ok(c.StartTarget(ctx, n-1))
		pause.For(ctx, 10*time.Second)
	}
	await(inSync)

	if targets > 4 { // only a former member knows of this truncation
		r := wire.TagRequest{Tag: rfs.Tag{HLC: 1 << 63}}
		r.Target, r.Key.Inode = lost[0], trimmed.Inode
		x := checker{cfg: c.config()}
		x.lines.T = x.cfg.Transport
		defer x.lines.Close()
		_, _, err := x.ask(before, answerTime)(ctx, r.Target, wire.OpTrim, wire.AppendTagRequest(nil, &r), nil)
		c.ok(err)
	}
	left, _ := c.check(false)
	if !slices.Contains(left, "quarantined /same") || targets > 4 &&
		(slices.Contains(left, "quarantined /rewritten") || slices.Contains(left, "quarantined /trimmed")) {
		t.Errorf("the check finds %q", left)
	}
	fs, end = c.connect()
	_, err = fs.Unlink(ctx, rfs.RootInode, "trimmed")
	end()
	c.ok(err)
	left, res := c.check(true)
	if slices.ContainsFunc(left, func(line string) bool { return !strings.HasPrefix(line, "doubtful") }) {
		t.Errorf("the repair leaves %+v", res.Findings)
	}
	c.ok(c.Admin().Meta.AcceptLoss(ctx))
	if _, res = c.check(true); len(res.Findings) > 0 {
		t.Errorf("in the end the check finds %+v", res.Findings)
	}
	fs, end = c.connect()
	defer end()
	for path, b := range want {
		file := c.root()
		file.IsDir, file.Below = false, [][]byte{[]byte(path[1:])}
		c.ok(file.Salvage(ctx))
		f, err := fs.OpenPath(ctx, path, client.OpenRead)
		c.ok(err)
		got := make([]byte, size+1)
		if n, err := f.ReadAt(ctx, got, 0); !errors.Is(err, io.EOF) || !bytes.Equal(got[:n], b) {
			t.Errorf("%s has %d other bytes: %v", path, n, err)
		}
		c.ok(f.Close(ctx))
	}
}

func TestASnapshotGetsItsBytesBack(t *testing.T) { synctest.Test(t, testASnapshotGetsItsBytesBack) }

func testASnapshotGetsItsBytesBack(t *testing.T) {
	c, ctx := startClusterOf(t, "", 7), t.Context()
	fs, end := c.connect()
	c.write(fs, "/f", 8*stripeSize)
	before := fs.Map()
	end()
	_, err := c.root().CreateSnapshot(ctx, "s")
	c.ok(err)
	time.Sleep(time.Minute)
	lost := before.Pools[0].Slots[0].Members[:3]
	c.giveUp(before, lost)
	time.Sleep(time.Minute)
	c.finds(false, "doubtful /f", "lost /f")

	fs, end = c.connect()
	f, err := fs.OpenPath(ctx, "/f", client.OpenWrite)
	c.ok(err)
	_, err = f.WriteAt(ctx, []byte("now it has an extent"), 8*stripeSize)
	c.ok(errors.Join(err, f.Close(ctx)))
	end()
	c.finds(false, "doubtful /.snapshots/s/f", "doubtful /f", "lost /.snapshots/s/f", "lost /f")
	for _, id := range lost {
		var number int
		_, err := fmt.Sscanf(before.NodeOf(id).Name, "node%d", &number)
		c.ok(errors.Join(err, c.StartTarget(ctx, number-1)))
	}
	time.Sleep(time.Minute)
	c.finds(true, "doubtful /.snapshots/s/f", "doubtful /f")
}
