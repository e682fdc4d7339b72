package client_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/simnet"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

// A quotaRun is the directory /run with the packed files 0, 1 and so on, under a quota.
type quotaRun struct {
	*testing.T
	fs   *client.FS
	dir  rfs.InodeID
	used func() attr.Quota
}

const runFiles, runSize = 40, 1000

func startQuotaRun(t *testing.T, d *node.DevCluster, fs *client.FS, account rfs.InodeID, limit attr.Quota) quotaRun {
	admin := d.Admin().Meta
	metatest.OK(t, admin.SetQuota(t.Context(), account, limit))
	time.Sleep(15 * time.Second) // the client hears of a user's quota
	makeFiles(t, fs, "run", runFiles, func(int) int { return runSize })
	time.Sleep(time.Second)
	return quotaRun{t, fs, metatest.Must[attr.Attr](t)(fs.Walk(t.Context(), "/run")).Inode, func() attr.Quota {
		return metatest.Must[attr.Account](t)(admin.Usage(t.Context(), account)).Used
	}}
}

// waysToFree each free the bytes of the file i, and may use the next one for that.
var waysToFree = map[string]func(r quotaRun, i int){
	"O_TRUNC": func(r quotaRun, i int) {
		mustClose(r.T, openPath(r.T, r.fs, fmt.Sprint("/run/", i), client.OpenWrite|client.OpenTruncate))
	},
	"rename": func(r quotaRun, i int) {
		metatest.OK(r.T, r.fs.Rename(r.Context(), r.dir, fmt.Sprint(i+1), r.dir, fmt.Sprint(i), 0))
	},
	"unlink": func(r quotaRun, i int) {
		metatest.Must[attr.Attr](r.T)(r.fs.Unlink(r.Context(), r.dir, fmt.Sprint(i)))
	},
}

// sendsAndWaits reports whether a call waits for the network. Nothing else moves the clock of a bubble.
func sendsAndWaits(call func()) bool {
	began := time.Now()
	call()
	return time.Now().After(began)
}

func TestAQuotaAddsNoWaits(t *testing.T) {
	for way, free := range waysToFree {
		for _, account := range []rfs.InodeID{rfs.RootInode, attr.UserAccount(0)} {
			simnet.Run(t, way+" for "+attr.NameAccount(account), func(t *testing.T) {
				d := newCluster(t)
				r := startQuotaRun(t, d, newClient(t, d), account, attr.Quota{Bytes: 1 << 40, Files: 1 << 20})
				time.Sleep(11 * time.Second) // the allowances end
				waits := 0
				for i := 10; i < runFiles; i += 2 {
					if sendsAndWaits(func() { free(r, i) }) {
						waits++
					}
				}
				time.Sleep(100 * time.Millisecond)
				if used := r.used(); waits > 4 || used.Bytes != 25*runSize {
					t.Errorf("%d of 15 calls have waited, and %+v count for 25 files with bytes", waits, used)
				}
			})
		}
	}
}

// A client gets the room that another one has freed and not reported yet, and not a byte more.
func TestFreedRoomIsThereAtOnce(t *testing.T) {
	for way, free := range waysToFree {
		simnet.Run(t, way, func(t *testing.T) {
			d := newCluster(t)
			r := startQuotaRun(t, d, newClient(t, d), rfs.RootInode, attr.Quota{Bytes: runFiles * runSize})
			ctx, other := t.Context(), newClient(t, d)
			dir := metatest.Must[attr.Attr](t)(other.Mkdir(ctx, rfs.RootInode, "other", 0o755, 0, 0))
			f := createFile(t, other, "/other/log")
			free(r, 10)
			writeAt(t, f, make([]byte, runSize), 0)
			if _, err := f.WriteAt(ctx, []byte{1}, runSize); !errors.Is(err, rfs.ErrQuota) {
				t.Errorf("a byte past the limit: %v", err)
			}

			put := func(name string) error {
				_, err := other.PublishBytes(ctx, &dir, make([]byte, runSize), &metapb.Published{Path: []byte(name), Caller: &metapb.Caller{}})
				return err
			}
			free(r, 20)
			err := put("fits")
			if errors.Is(err, rfs.ErrStale) {
				err = put("fits")
			}
			if more := put("more"); err != nil || !errors.Is(more, rfs.ErrQuota) {
				t.Errorf("the PUT that fits: %v; the next one: %v", err, more)
			}
		})
	}
}

// A program that has looked the name up can still open a replaced file. That counts only while it is open, and then
// goes.
func TestAFileOutlivesItsRenameUnderAQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCluster(t)
		r := startQuotaRun(t, d, newClient(t, d), rfs.RootInode, attr.Quota{Bytes: 1 << 40})
		wantUsed := func(files int64) {
			t.Helper()
			time.Sleep(100 * time.Millisecond)
			if used := r.used(); used.Bytes != files*runSize {
				t.Errorf("%+v count for %d files", used, files)
			}
		}
		old, reader := metatest.Must[attr.Attr](t)(r.fs.Walk(t.Context(), "/run/10")), openPath(t, r.fs, "/run/20", client.OpenRead)
		waysToFree["rename"](r, 10)
		waysToFree["rename"](r, 20)
		wantUsed(runFiles - 1)
		late := follower(t, r.fs, old.Inode)
		time.Sleep(5 * time.Second)
		wantUsed(runFiles)
		compare(t, late, pattern(10, runSize), unit)
		compare(t, reader, pattern(20, runSize), unit)
		mustClose(t, late)
		mustClose(t, reader)
		wantUsed(runFiles - 2)
	})
}

// A dead client with a reservation holds one refusal up, and not each until its session ends.
func TestRefusalsDoNotWaitForADeadClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCluster(t)
		victim, g := mortal(t, d)
		startQuotaRun(t, d, victim, rfs.RootInode, attr.Quota{Bytes: runFiles * runSize})
		f := createFile(t, newClient(t, d), "/other")
		g.dead.Store(true)
		began := time.Now()
		for range 20 {
			if _, err := f.WriteAt(t.Context(), []byte{1}, 0); !errors.Is(err, rfs.ErrQuota) {
				t.Fatalf("a byte past the limit: %v", err)
			}
		}
		if timeouts := time.Since(began) / time.Second; timeouts != 1 {
			t.Errorf("the refusals have waited %d times", timeouts)
		}
	})
}

// A log that has lost its name takes no room, although its writer has kept the open.
func TestAKeptOpenHoldsNoRoom(t *testing.T) {
	for _, limit := range []attr.Quota{{Bytes: runFiles * runSize}, {Files: 2 + runFiles}} {
		for _, who := range [][2]int{{0, 0}, {1, 0}, {1, 1}} { // the clients that free the room, and that need it
			simnet.Run(t, fmt.Sprint(limit, who), func(t *testing.T) {
				d := newCluster(t)
				clients := [2]*client.FS{newClient(t, d), newClient(t, d)}
				r := startQuotaRun(t, d, clients[0], rfs.RootInode, limit)
				for range 3 {
					time.Sleep(700 * time.Millisecond)
					mustClose(t, openPath(t, r.fs, "/run/10", client.OpenWrite))
				}
				r.fs = clients[who[0]]
				waysToFree["rename"](r, 10)
				writeAt(t, createFile(t, clients[who[1]], "/run/next"), make([]byte, runSize), 0)
			})
		}
	}
}
