package group

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/protobuf/proto"

	"rfs/internal/simnet"
	"rfs/internal/vfs"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// paddedWords is a machine whose snapshots begin with seven chunks of one pair each.
type paddedWords struct{ Machine }

type paddedView struct{ View }

const paddingPair = 7 // bytes

func (m paddedWords) View() View { return paddedView{m.Machine.View()} }
func (paddedView) First() []byte { return []byte{0} }

func (v paddedView) Chunk(at, body []byte) ([]byte, uint64, []byte, error) {
	if at[0] == 7 {
		return v.View.Chunk(append(v.View.First(), 'w'), body)
	}
	return append(body, 1, 0, 0, 0, 0, 0, at[0]), 1, []byte{at[0] + 1}, nil
}

// A comeback is a group with a replica that is getting a snapshot of eight chunks, three in a table. The transfer has
// stopped before the first call with some chunk, until the test says what becomes of that call.
type comeback struct {
	*cluster
	away int
	disk *vfs.Disk
	fate chan fate

	mu    sync.Mutex
	taken string // the numbers of the chunks that the replica has taken
}

type fate func(call func() (transport.Reply, error)) (transport.Reply, error)

func arrives(call func() (transport.Reply, error)) (transport.Reply, error) { return call() }

func isLost(func() (transport.Reply, error)) (transport.Reply, error) {
	return transport.Reply{}, errors.New("lost")
}

func losesReply(call func() (transport.Reply, error)) (transport.Reply, error) {
	_, _ = call()
	return isLost(nil)
}

func newComeback(t *testing.T, stopAt uint64) *comeback {
	c := &comeback{fate: make(chan fate), disk: vfs.NewDisk(1 << 30)}
	var stopped atomic.Bool
	tap := func(_ transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			chunk, f := new(metapb.SnapshotChunk), arrives
			if op != wire.OpSnapshot || proto.Unmarshal(hdr, chunk) != nil {
				return call(ctx, op, hdr, src, dst)
			}
			if chunk.GetSeq() == stopAt && !stopped.Swap(true) {
				select {
				case f = <-c.fate:
				case <-ctx.Done():
				}
			}
			return f(func() (transport.Reply, error) {
				rep, err := call(ctx, op, hdr, src, dst)
				c.mu.Lock()
				defer c.mu.Unlock()
				if err == nil && rep.Status == wire.StatusOK {
					c.taken += fmt.Sprint(chunk.GetSeq())
				}
				return rep, err
			})
		}
	}
	c.cluster = found(t, 3, func(cfg *Config) {
		cfg.Log = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
		words := cfg.Machine
		cfg.Machine = func(db *pebble.DB) Machine { return paddedWords{words(db)} }
		cfg.Transport, cfg.tableBytes = metatest.Tap(cfg.Transport, tap), 3*paddingPair
	})
	c.away = c.stopFollower()
	c.say(alphabet...)
	s := c.Replicas[c.away]
	metatest.Must[bool](t)(pebblevfs.Clone(s.FS, c.disk.Pebble(), "store", "store", pebblevfs.CloneSync))
	s.FS = c.disk.Pebble()
	c.Start(c.away, false)
	c.Eventually(fmt.Sprint("chunk ", stopAt), stopped.Load)
	return c
}

// stopFollower stops a follower that is level, and waits until the leader misses it.
func (c *cluster) stopFollower() int {
	i := (c.Leader() + 1) % len(c.Replicas)
	c.Eventually("level follower", func() bool {
		return c.Replicas[i].R.words.state().Index == c.leader().words.state().Index
	})
	c.Stop(i)
	time.Sleep(5 * electionTicks * c.leader().cfg.Tick) // by then the leader queues no more entries for it
	return i
}

var capitals = strings.Split("ABCDEFGHIJKLMNOPQRSTUVWXYZ", "")

func TestATransferGoesOn(t *testing.T) {
	for _, tt := range []struct {
		name   string
		stopAt uint64
		fault  func(*comeback)
		taken  string
	}{
		{"lost request", 5, func(c *comeback) { c.fate <- isLost }, "01234567"},
		{"lost reply", 5, func(c *comeback) { c.fate <- losesReply }, "01234567"},
		{"lost last reply", 7, func(c *comeback) { c.fate <- losesReply }, "01234567"},
		{"power cut", 5, func(c *comeback) {
			left := c.disk.CrashClone(vfs.Crash{}, rand.New(rand.NewPCG(1, 1)))
			c.Stop(c.away)
			c.fate <- arrives
			time.Sleep(chunkTime + time.Second)
			c.say(capitals...) // more than the log keeps for a silent replica
			c.Replicas[c.away].FS = left.Pebble()
			c.Start(c.away, false)
		}, "01234" + "34567"},
		{"a receiver of an earlier release restarts", 5, func(c *comeback) {
			c.fate <- func(func() (transport.Reply, error)) (transport.Reply, error) {
				return transport.Reply{Status: wire.StatusBadRequest}, nil
			}
		}, "01234" + "01234567"},
		{"the leader stops", 5, func(c *comeback) { c.Stop(c.Leader()) }, "01234" + "01234567"},
	} {
		simnet.Run(t, tt.name, func(t *testing.T) {
			c := newComeback(t, tt.stopAt)
			tt.fault(c)
			c.say("end")
			c.has(c.away, c.leader().words.state().Words...)
			time.Sleep(2 * resumePause)
			c.mu.Lock()
			defer c.mu.Unlock()
			if c.taken != tt.taken {
				t.Errorf("it took the chunks %s: want %s", c.taken, tt.taken)
			}
		})
	}
}

// A part of a snapshot does not stay for ever, and its sender cannot go on without it.
func TestAnAbandonedSnapshotIsDropped(t *testing.T) {
	l := newLife(t)
	defer l.close()
	metatest.OK(t, l.g.init(birth))
	l.g.cfg.tableBytes = 1
	for seq, tt := range []struct {
		silence time.Duration
		want    wire.Status
	}{{0, wire.StatusOK}, {chunkTime, wire.StatusOK}, {2 * resumeTime, wire.StatusBadRequest}} {
		l.g.incoming.heard = time.Now().Add(-tt.silence)
		l.g.dropAbandoned()
		body, _, _, _ := paddedView{}.Chunk([]byte{byte(seq)}, nil)
		_, no := l.g.receive(&metapb.SnapshotChunk{Id: 9, Seq: uint64(seq), Crc: codec.Checksum(body)}, body)
		kept := metatest.Must[[]byte](t)(get(l.g.db, []byte{secondHalf, 0})) != nil
		if wire.Status(no.GetStatus()) != tt.want || kept != (no == nil) {
			t.Errorf("after %v the answer is %v, and the first chunk is kept: %v", tt.silence, no, kept)
		}
	}
}

// The log waits for a silent replica, also through an election and a restart, and is short again once that is level.
func TestTheLogIsKeptForASilentReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := found(t, 3, func(cfg *Config) { cfg.AwayBytes = 1 << 20 })
		away := c.stopFollower()
		c.say(alphabet...)
		first := c.Leader()
		c.Stop(first)
		c.Start(first, false)
		c.say(capitals...)
		c.Start(away, false)
		c.has(away, slices.Concat(alphabet, capitals)...)
		if c.Replicas[away].R.words.state().Half != firstHalf {
			t.Error("it got a snapshot")
		}
		c.logsAreShort()
	})
}

func TestTheLogIsNotKeptAtAnyPrice(t *testing.T) {
	for name, options := range map[string]func(*Config){
		"a snapshot is faster": func(cfg *Config) { cfg.AwayBytes = 300 },
		"the disk is small":    func(cfg *Config) { cfg.AwayBytes, cfg.FS = 1<<20, tightFS{cfg.FS} },
	} {
		simnet.Run(t, name, func(t *testing.T) {
			c := found(t, 3, options)
			away := c.stopFollower()
			c.say(slices.Concat(alphabet, capitals)...)
			c.logsAreShort()
			c.Start(away, false)
			c.has(away, slices.Concat(alphabet, capitals)...)
		})
	}
}

// A replica that has lost its store answers, but will never take the entries.
func TestTheLogIsNotKeptForAReplicaThatRefuses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := found(t, 3, func(cfg *Config) { cfg.AwayBytes = 300 })
		away := c.stopFollower()
		c.Replicas[away].FS = pebblevfs.NewMem()
		c.Start(away, false)
		c.Eventually("refusal", func() bool { return c.leader().Peer(uint64(away+1)).Refusal != "" })
		c.say(slices.Concat(alphabet, capitals)...)
		c.logsAreShort()
	})
}

// tightFS has 300 bytes above the reserve.
type tightFS struct{ pebblevfs.FS }

func (tightFS) GetDiskUsage(string) (pebblevfs.DiskUsage, error) {
	return pebblevfs.DiskUsage{AvailBytes: minReserve + 300, TotalBytes: 1 << 30}, nil
}

func (c *cluster) logsAreShort() {
	c.T.Helper()
	for _, s := range c.Replicas {
		c.Eventually("short log", func() bool { st := s.R.Stats(); return st.LogLast-st.LogFirst < 3*s.R.cfg.LogEntries })
	}
}
