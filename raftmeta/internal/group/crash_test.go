package group

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"rfs/internal/base/invariants"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/state"
	"rfs/transport/wire"
)

// A life is that of a replica's store, by a script: what Raft would have the loop do, step by step.
type life struct {
	t    *testing.T
	cfg  Config
	disk *vfs.Disk
	g    *Group

	mu     sync.Mutex // Pebble works in the background
	images []string   // of the store, after each step
	synced int        // the last step after which something was promised
	points []crashPoint

	snapshot  *raftpb.Snapshot // the one that the life receives
	chunks    []chunk
	receiving int    // the last step before the first chunk
	receipted uint64 // guarded by mu

	states    map[uint64]string // by applied index
	last, seq uint64
	term      uint64
}

type chunk struct {
	head *metapb.SnapshotChunk
	body []byte
}

// A crashPoint is the disk as a power cut before one of its operations leaves it.
type crashPoint struct {
	disk        *vfs.Disk
	synced, now int // images: the store is as one of them says
	before      string
	receipted   uint64 // the chunks of the snapshot that were in tables
}

// birth makes a cluster of one replica.
var birth = &metapb.Init{Cluster: metatest.ClusterID[:], Id: 1, Members: attr.MembersToPB([]attr.Member{{ID: 1}}), Time: 1000}

// files is as much of a Machine as a life needs, with the file system's state in it.
type files struct {
	Machine
	st *state.Machine
}

func (files) Init(b *pebble.Batch, half byte, m *metapb.Init) error {
	return state.InitialState(b, half, metatest.ClusterID, placement.Version1, attr.MembersFromPB(m.GetMembers()), m.GetTime())
}

func (f files) Open(half byte) error         { return f.st.OpenHalf(half) }
func (f files) View() View                   { return f.st.View() }
func (f files) ConfState() *raftpb.ConfState { return &raftpb.ConfState{Voters: []uint64{1}} }

func (f files) Applied() Applied {
	s := f.st.Summary()
	return Applied{Half: s.Half, Index: s.Index, Term: s.Term, Members: s.Members.Members}
}

func (files) Decode(data []byte) (any, int, error) {
	cmd := new(metapb.Command)
	return cmd, 1, proto.Unmarshal(data, cmd)
}

func (files) Prefetch([]Entry)                               {}
func (f files) Write(commit func(*pebble.Batch) error) error { return f.st.Write(commit) }

func (f files) Apply(entries []Entry, staged func()) ([]Answer, error) {
	defer staged()
	last := entries[len(entries)-1]
	_, err := f.st.Stage(last.Index, last.Term, func(t *state.Tx) error {
		for _, e := range entries {
			f.st.Apply(t, e.Index, e.Command.(*metapb.Command))
		}
		return t.Err
	})
	return nil, err
}

func newLife(t *testing.T) *life {
	o := Config{
		Dir: "store", Log: slog.New(slog.DiscardHandler), LogEntries: 8, LogBytes: 256 << 20, Version: placement.Newest,
		Machine: func(db *pebble.DB) Machine { return files{st: state.New(db)} },
	}
	l := &life{t: t, cfg: o, disk: vfs.NewDisk(0), images: []string{""}, states: map[uint64]string{}, last: attr.InitIndex, term: attr.InitTerm}
	l.cfg.FS, l.cfg.tableBytes = l.disk.Pebble(), 12<<10
	l.open()
	return l
}

func (l *life) open() { l.g = metatest.Must[*Group](l.t)(Open(l.cfg)) }

func (l *life) close() {
	l.g.stop()
	metatest.OK(l.t, l.g.closeStore())
}

// step does something that may be lost; with durable set, what must not be once it has returned.
func (l *life) step(durable bool, f func() error) {
	l.t.Helper()
	metatest.OK(l.t, f())
	image := l.image(l.g)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.images = append(l.images, image)
	if durable {
		l.synced = len(l.images) - 1
	}
}

// image returns all of the store that counts: not what is still being received.
func (l *life) image(g *Group) string {
	l.t.Helper()
	var b strings.Builder
	half := g.machine.Applied().Half
	it := metatest.Must[*pebble.Iterator](l.t)(g.db.NewIter(nil))
	for more := it.First(); more; more = it.Next() {
		switch k := it.Key(); k[0] {
		case lHalf, state.OtherHalf(half):
		case half:
			fmt.Fprintf(&b, "state %x=%x\n", k[1:], it.Value())
		default:
			fmt.Fprintf(&b, "%c%x=%x\n", k[0], k[1:], it.Value())
		}
	}
	metatest.OK(l.t, it.Close())
	return b.String()
}

// entries makes n entries after the last, each a directory.
func (l *life) entries(n int) (ents []*raftpb.Entry) {
	for range n {
		l.last++
		l.seq++
		cmd := &metapb.Command{Nonce: 77, Seq: l.seq, Ack: l.seq, Time: int64(l.last), Op: &metapb.Command_Mknod{Mknod: &metapb.Mknod{
			Parent: 1, Name: fmt.Appendf(nil, "d%d-%d", l.term, l.last), Mode: attr.TypeDir | 0o755,
		}}}
		ents = append(ents, &raftpb.Entry{Index: new(l.last), Term: new(l.term), Data: metatest.Must[[]byte](l.t)(proto.Marshal(cmd))})
	}
	return ents
}

func (l *life) hard(commit uint64) *raftpb.HardState {
	return &raftpb.HardState{Term: new(l.term), Vote: new(uint64(1)), Commit: new(commit)}
}

// write appends entries to the log: the leader is told that they are durable.
func (l *life) write(commit uint64, ents []*raftpb.Entry) {
	l.t.Helper()
	l.step(true, func() error {
		return l.g.persist(&raft.Ready{Entries: ents, HardState: l.hard(commit), MustSync: true})
	})
}

// commit has the entries up to the index applied.
func (l *life) commit(index uint64) {
	l.t.Helper()
	l.step(false, func() error { return l.g.persist(&raft.Ready{HardState: l.hard(index)}) })
	l.step(false, func() error { return apply(l.g, index) })
	l.states[index] = l.image(l.g)
	l.step(false, l.g.compact)
}

// apply applies what the log has up to the index.
func apply(g *Group, index uint64) error {
	if index <= g.applied.Index {
		return nil
	}
	ents, err := g.rlog.Entries(g.applied.Index+1, index+1, 1<<30)
	if err != nil {
		return err
	}
	r := &run{raw: ents}
	g.prepare(r)
	g.applyAndWrite(r)
	g.applied = g.machine.Applied()
	return r.err
}

// receive installs the state of another replica, which is ahead.
func (l *life) receive(from *life) {
	l.t.Helper()
	var chunks [][]byte
	v := from.g.machine.View()
	defer v.Close()
	all, _, next, err := v.Chunk(v.First(), nil)
	if next != nil || err != nil {
		l.t.Fatalf("the state is not one chunk: %v", err)
	}
	metatest.OK(l.t, codec.Pairs(all, func(k, v []byte) error {
		b := binary.LittleEndian.AppendUint16(nil, uint16(len(k)))
		b = binary.LittleEndian.AppendUint32(b, uint32(len(v)))
		chunks = append(chunks, append(append(b, k...), v...))
		return nil
	}))
	snap := metatest.Must[*raftpb.Snapshot](l.t)(from.g.takeSnapshot())
	from.g.closeSnapshots()
	message := metatest.Must[[]byte](l.t)(proto.Marshal(&raftpb.Message{Type: raftpb.MsgSnap.Enum(), Snapshot: snap}))
	l.receiving = len(l.images) - 1
	// Another leader's snapshot was broken off, and must leave no key behind.
	stray := append(binary.LittleEndian.AppendUint32([]byte{1, 0}, 12<<10), make([]byte, 1+12<<10)...)
	l.step(false, func() error {
		return take(l.g, chunk{&metapb.SnapshotChunk{Id: 7, Crc: codec.Checksum(stray)}, stray})
	})
	l.snapshot = snap
	for i, body := range chunks {
		c := &metapb.SnapshotChunk{Id: 9, Seq: uint64(i), Crc: codec.Checksum(body), Keys: uint64(i + 1)}
		if i == len(chunks)-1 {
			c.Message = message
		}
		l.chunks = append(l.chunks, chunk{c, body})
		metatest.OK(l.t, take(l.g, l.chunks[i]))
		if len(l.g.incoming.pairs) == 0 && c.Message == nil {
			l.mu.Lock()
			l.receipted = uint64(i + 1)
			l.mu.Unlock()
		}
	}
	l.last, l.term, l.seq = from.last, from.term, from.seq
	l.step(true, func() error {
		return l.g.persist(&raft.Ready{Snapshot: snap, HardState: l.hard(l.last), MustSync: true})
	})
	l.g.incoming.abandon()
	if l.states[l.last] = l.image(l.g); stateOf(l.states[l.last]) != stateOf(from.image(from.g)) {
		l.t.Fatal("the state is not the sender's")
	}
}

func take(g *Group, c chunk) error {
	_, no := g.receive(c.head, c.body)
	return metapb.Error(wire.OpSnapshot, wire.Status(no.GetStatus()), no)
}

// resume finishes the transfer that a crash has interrupted, from the chunk for which the store asks.
func (l *life) resume(g *Group, p crashPoint) error {
	last, index := l.chunks[len(l.chunks)-1], l.snapshot.GetMetadata().GetIndex()
	_, no := g.receive(last.head, last.body)
	if no == nil || uint64(no.GetOffset()) < p.receipted {
		return fmt.Errorf("it had stored %d chunks, and answers %v", p.receipted, no)
	}
	for _, c := range l.chunks[no.GetOffset():] {
		if err := take(g, c); err != nil {
			return err
		}
	}
	if err := g.persist(&raft.Ready{Snapshot: l.snapshot, HardState: l.hard(index), MustSync: true}); err != nil {
		return err
	}
	if stateOf(l.image(g)) != stateOf(l.states[index]) {
		return fmt.Errorf("the transfer from chunk %d on gives another state", no.GetOffset())
	}
	return nil
}

// verify opens the store that a crash left: it is as it was after one of the steps that may be the
// last, and what is committed can be applied from there.
func (l *life) verify(p crashPoint) error {
	o := l.cfg
	o.FS = p.disk.Pebble()
	g, err := Open(o)
	if err != nil {
		return err
	}
	defer func() { g.stop(); metatest.OK(l.t, g.closeStore()) }()
	if !slices.Contains(l.images[p.synced:min(p.now+2, len(l.images))], l.image(g)) {
		return fmt.Errorf("the store is as after none of the steps %d to %d", p.synced, p.now+1)
	}
	if g.rlog == nil {
		return nil
	}
	commit := g.rlog.hard.GetCommit()
	if err := apply(g, commit); err != nil {
		return err
	}
	want, now := stateOf(l.states[commit]), stateOf(l.image(g))
	if want != "" && want != now {
		return fmt.Errorf("what is applied again up to %d gives another state", commit)
	}
	if p.now >= l.receiving && g.applied.Half == firstHalf {
		return l.resume(g, p)
	}
	return nil
}

// stateOf cuts the log off an image, whose keys come after the state's.
func stateOf(image string) string {
	state, _, _ := strings.Cut(image, "\n"+string(rune(lIdentity)))
	return state
}

// The power fails before each operation on the disk of a replica's life: its birth, entries, entries of a dead leader
// that are replaced, a log that is cut, a snapshot that takes the place of everything, a restart.
func TestCrashEverywhere(t *testing.T) {
	t.Parallel()
	ahead := newLife(t)
	defer ahead.close()
	ahead.step(true, func() error { return ahead.g.init(birth) })

	l := newLife(t)
	rng := rand.New(rand.NewPCG(7, 7))
	l.disk.OnOp(func(op vfs.Op, name string) {
		l.mu.Lock()
		defer l.mu.Unlock()
		n := len(l.points)
		c := vfs.Crash{Keep: []int{0, 50, 100}[n%3], Tear: n % 2 * 30}
		l.points = append(l.points, crashPoint{l.disk.CrashClone(c, rng), l.synced, len(l.images) - 1, fmt.Sprintf("operation %d, %v %s", n, op, name), l.receipted})
	})
	l.step(true, func() error { return l.g.init(birth) })
	for i := range 40 {
		l.write(l.g.applied.Index, l.entries(1+i%4))
		l.commit(l.last - uint64(i%2)) // every other time one entry stays behind
		if i%8 == 7 {
			l.step(false, l.g.db.Flush) // tables, as a full memtable makes them
		}
	}
	l.commit(l.last)
	l.write(l.last, l.entries(3))
	l.last, l.term = l.last-3, l.term+1 // their leader died; the next one never saw them
	l.write(l.last, l.entries(2))
	l.commit(l.last)
	l.close()
	l.open()
	l.write(l.last, l.entries(1))

	ahead.term = l.term + 1
	ahead.write(attr.InitIndex, ahead.entries(200))
	ahead.commit(ahead.last)
	l.receive(ahead)
	for range 5 {
		l.write(l.last, l.entries(2))
		l.commit(l.last)
	}
	l.step(false, l.g.db.Flush)
	l.disk.OnOp(nil)
	l.close()
	for i, p := range l.points {
		if invariants.Enabled && i%5 != 0 { // the race detector makes them slow; `make test` tries all
			continue
		}
		if err := l.verify(p); err != nil {
			t.Fatalf("power cut before %s: %v", p.before, err)
		}
	}
	t.Logf("%d power cuts in %d steps", len(l.points), len(l.images))
	if len(l.points) < 200 {
		t.Errorf("only %d", len(l.points))
	}
}

// An earlier release may have replayed its log past a lost record.
func TestAStateAheadOfItsCommitIndexIsDamage(t *testing.T) {
	l := newLife(t)
	l.step(true, func() error { return l.g.init(birth) })
	l.write(l.g.applied.Index, l.entries(2))
	old := l.g.rlog.hard
	l.commit(l.last)
	metatest.OK(t, l.g.persist(&raft.Ready{HardState: old}))
	l.close()
	if _, err := Open(l.cfg); !errors.Is(err, ErrDamaged) {
		t.Errorf("the store opens with %v", err)
	}
}
