package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/simnet"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// These tests count serial round trips. Nothing else takes time in a bubble.

// lagging holds each answer of a target back for d.
func lagging(d time.Duration) *tap {
	return &tap{call: func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
		defer time.Sleep(d)
		return send(ctx, op, hdr, src, dst)
	}}
}

// tripsOf runs ranks at once, and returns how many round trips of the given length they took.
func tripsOf(trip time.Duration, ranks int, do func(rank int)) int {
	began := time.Now()
	var all sync.WaitGroup
	for i := range ranks {
		all.Go(func() { do(i) })
	}
	all.Wait()
	return int(time.Since(began) / trip)
}

// The client has a third of a mount's memory, and so a third of its ranks.
func TestRanksSyncTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const trip, ranks = 50 * time.Millisecond, 43
		fs := newClientWith(t, newCluster(t), client.Config{Transport: lagging(trip)})
		var files [ranks]*client.File
		for i := range files {
			files[i] = createFile(t, fs, fmt.Sprint("/", i))
		}
		for round := range 2 { // Full versions, and then Partial ones
			trips := tripsOf(trip, ranks, func(i int) {
				writeAt(t, files[i], pattern(1, 4096), 0)
				metatest.OK(t, files[i].Sync(t.Context()))
			})
			if trips > 3 {
				t.Errorf("round %d took %d round trips, want 3", round, trips)
			}
		}
	})
}

// Fortran truncates a rewound file behind its first record. That waits only if the old bytes have left the client.
func TestARewoundFileWaitsForNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCluster(t)
		fs := newClient(t, d)
		f, other := createFile(t, fs, "/restart"), newClient(t, d)
		step := func(n int) {
			writeAt(t, f, pattern(1, 12), 0)
			metatest.OK(t, f.Truncate(t.Context(), 12))
			writeAt(t, f, pattern(1, n)[12:], 12)
		}
		for range 2 {
			step(40_000) // cuts synced bytes in the second round
			step(30_000) // fetches the delegation and the attributes
			if trips := tripsOf(2*simnet.Latency, 1, func(int) { step(20_000); step(10_000) }); trips > 0 {
				t.Errorf("two steps took %d round trips", trips)
			}
			metatest.OK(t, f.Sync(t.Context()))
		}
		step(9000)
		if a, err := other.Getattr(t.Context(), f.Inode()); a.Size != 9000 { // the service knows more than the targets
			t.Errorf("another client sees %d bytes: %v", a.Size, err)
		}
		step(5000)
		step(100)
		writeAt(t, f, []byte{1}, 1000)
		want := append(append(pattern(1, 100), make([]byte, 900)...), 1)
		if got := readOn(t, follower(t, other, f.Inode()), nil); string(got) != string(want) {
			t.Errorf("another client reads %d bytes: %v", len(got), got)
		}
	})
}

// Clients append a line in each round trip's time, beside a reader that never pauses, or beside each other.
func TestBurstsOfAppendsWaitSeldom(t *testing.T) {
	const trip = 2 * simnet.Latency
	for _, job := range []struct {
		writers, lines    int
		watched, byOffset bool
		waits             float64 // for a line
	}{{2, 1000, false, false, 0.1}, {8, 500, false, false, 0.1}, {1, 6000, true, false, 0.3}, {1, 6000, true, true, 0.3}} {
		synctest.Test(t, func(t *testing.T) {
			d := newCluster(t)
			logs := []*client.File{createFile(t, newClient(t, d), "/log")}
			for len(logs) < job.writers {
				logs = append(logs, openFile(t, newClient(t, d), logs[0].Inode()))
			}
			var reader sync.WaitGroup
			var ended atomic.Bool
			var got []byte
			tail := follower(t, newClient(t, d), logs[0].Inode())
			reader.Go(func() {
				for job.watched && !ended.Load() {
					got = readOn(t, tail, got)
				}
			})
			all := job.writers * job.lines
			want := make([]byte, all*logLine)
			trips := tripsOf(trip, job.writers, func(i int) {
				for n := range job.lines {
					line := lineOf('a'+byte(i), n)
					var err error
					off := int64(n * logLine)
					if job.byOffset {
						_, err = logs[i].WriteAt(t.Context(), line, off)
					} else {
						off, _, err = logs[i].Append(t.Context(), line)
					}
					metatest.OK(t, err)
					copy(want[off:], line)
					time.Sleep(trip)
				}
			})
			ended.Store(true)
			reader.Wait()
			waits := float64(trips-all) / float64(all)
			t.Logf("%+v: %.2f round trips for a line", job, waits)
			if got = readOn(t, tail, got); string(got) != string(want) || waits > job.waits {
				t.Errorf("%+v: too many, or wrong bytes: the reader has %d of %d", job, len(got), len(want))
			}
		})
	}
}

// A file's only user syncs short writes in one round trip, and its close waits for nobody.
func TestAShortSyncTakesOneRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const trip = 2 * simnet.Latency
		d := newCluster(t)
		fs := newClient(t, d)
		for i := range 20 { // until the client has its connections and the directory
			f := createFile(t, fs, fmt.Sprint("/", i))
			writeAt(t, f, pattern(1, 100), 0)
			mustSync(t, f)
		}
		command := tripsOf(trip, 1, func(int) {
			metatest.OK(t, createFile(t, fs, "/empty").Sync(t.Context()))
		})
		f, line := createFile(t, fs, "/db"), []byte("line\n")
		for _, step := range []struct {
			what  string
			p     []byte
			off   int64
			trips int
		}{
			{"a new file", line, 0, command},
			{"an append", line, 5, command},
			{"a header", []byte("L"), 0, 1},
			{"zeros at the end", []byte{1, 0}, 10, 1 + command},
			{"another append", line, 12, command},
		} {
			writeAt(t, f, step.p, step.off)
			if trips := tripsOf(trip, 1, func(int) { mustSync(t, f) }); trips != step.trips {
				t.Errorf("%s took %d round trips, want %d", step.what, trips, step.trips)
			}
		}
		if trips := tripsOf(trip, 1, func(int) { metatest.OK(t, f.Close(t.Context())) }); trips > 0 {
			t.Errorf("the close took %d round trips", trips)
		}
		a, err := newClient(t, d).Getattr(t.Context(), f.Inode())
		if want := (attr.Filled{End: 17, Last: 17}); a.Filled != want {
			t.Errorf("the closed file has %+v, want %+v: %v", a.Filled, want, err)
		}
		f, err = fs.Open(t.Context(), f.Inode(), client.OpenRead|client.OpenWrite|client.OpenReadFirst|client.OpenSync)
		metatest.OK(t, err)
		defer func() { metatest.OK(t, f.Close(t.Context())) }()
		mustSync(t, f) // the bytes that it has found may be unsynced
		got := make([]byte, 4)
		for round, word := range []string{"warm", "lane"} {
			trips := tripsOf(trip, 1, func(int) {
				writeAt(t, f, []byte(word), 0)
				metatest.Must[int](t)(f.ReadAt(t.Context(), got, 0))
			})
			if round > 0 && trips != 1 || string(got) != word {
				t.Errorf("a write with O_SYNC and its read took %d round trips, and gave %q", trips, got)
			}
		}
	})
}

// Ranks that keep making synced files share one pack in each round, and need no SYNC.
func TestRanksSharePacksForSyncedFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ranks, rounds = 16, 20
		var prepares, syncs atomic.Int32
		fs := newClientWith(t, newCluster(t), client.Config{Transport: &tap{
			call: func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
				if op == wire.OpPrepare {
					prepares.Add(1)
				} else if op == wire.OpSync {
					syncs.Add(1)
				}
				return send(ctx, op, hdr, src, dst)
			},
		}})
		dir := metatest.Must[attr.Attr](t)(fs.Mkdir(t.Context(), rfs.RootInode, "d", 0o755, 0, 0))
		const trip = 2 * simnet.Latency
		var trips [ranks * rounds]int
		run := func(prefix string) {
			tripsOf(trip, ranks, func(rank int) {
				for n := range rounds {
					name := fmt.Sprint(prefix, rank, "-", n)
					f, _, err := fs.Create(t.Context(), dir.Inode, name, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
					metatest.OK(t, err)
					writeAt(t, f, pattern(1, 4096), 0)
					trips[rank*rounds+n] = tripsOf(trip, 1, func(int) {
						metatest.OK(t, errors.Join(f.Sync(t.Context()), f.Close(t.Context())))
					})
				}
			})
		}
		run("warm")
		command := tripsOf(trip, 1, func(int) { mustSync(t, createFile(t, fs, "/d/empty")) })
		prepares.Store(0)
		syncs.Store(0)
		run("steady")
		slices.Sort(trips[:])
		// Without packs, each file takes three PREPAREs.
		if median := trips[len(trips)/2]; median > 1+command || int(prepares.Load()) > len(trips) || syncs.Load() > 0 {
			t.Errorf("%d files took %d PREPAREs and %d SYNCs, and the median %d round trips; a command takes %d",
				len(trips), prepares.Load(), syncs.Load(), median, command)
		}
	})
}

// A program changes one block in each of many stripes. Their PREPAREs share messages, also while a target fails.
func TestScatteredWritesShareMessages(t *testing.T) {
	const trip, stripes = 5 * time.Millisecond, 1000
	for _, fault := range []string{"none", "a target stops", "a target hangs, and stops"} {
		synctest.Test(t, func(t *testing.T) {
			d, slow := newCluster(t), lagging(trip)
			var messages, shared atomic.Int32
			m, victim := metatest.Must[*placement.Map](t)(d.Admin().Meta.RefreshMap(t.Context())), d.Target(0).Node().ID
			var stopping sync.WaitGroup
			defer stopping.Wait()
			fs := newClientWith(t, d, client.Config{Transport: &tap{
				call: func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
					if op != wire.OpPrepare && op != wire.OpPrepares {
						return send(ctx, op, hdr, src, dst)
					}
					c, _ := wire.DecodeCommon(hdr)
					if messages.Add(1); op == wire.OpPrepares && shared.Add(1) == 10 && fault != "none" {
						stopping.Go(func() { metatest.OK(t, d.StopTarget(0)) })
					}
					if fault == "a target hangs, and stops" && shared.Load() >= 10 && m.NodeOf(c.Target).ID == victim {
						<-ctx.Done()
						return transport.Reply{}, ctx.Err()
					}
					return slow.call(ctx, op, hdr, src, dst, send)
				},
			}})
			f, block, got := createFile(t, fs, "/f"), pattern(1, 4096), make([]byte, 4096)
			offset := func(i int) int64 { return int64(i)*4*unit + int64(i%16)*4096 }
			for i := range stripes {
				block[0] = byte(i)
				writeAt(t, f, block, offset(i))
			}
			trips := tripsOf(trip, 1, func(int) { mustSync(t, f) })
			if fault == "none" && (trips > 10 || messages.Load() > stripes) || shared.Load() < 10 {
				t.Errorf("%s: %d round trips, and %d messages of which %d are shared", fault, trips, messages.Load(), shared.Load())
			}
			other := openFile(t, newClient(t, d), f.Inode())
			for i := range stripes {
				block[0] = byte(i)
				if _, err := other.ReadAt(t.Context(), got, offset(i)); !bytes.Equal(got, block) {
					t.Fatalf("%s: stripe %d has wrong bytes: %v", fault, i, err)
				}
			}
		})
	}
}
