package cluster

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"rfs"
	"rfs/internal/base/crc"
	"rfs/internal/base/hlc"
	"rfs/mount/mounttest"
	"rfs/raftmeta/attr"
	"rfs/transport"
	"rfs/transport/wire"
)

// content returns n bytes that are the same for the same seed.
func content(seed uint64, n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(seed)}).Read(b)
	return b
}

func mounted(name string) string { return filepath.Join(dir, "mnt", name) }

// halfway counts passing bytes, and calls f once after half of them. The program at the
// other end is then in the middle of its work.
type halfway struct {
	left int
	f    func()
}

func (h *halfway) passed(n int) {
	if h.left -= n; h.left <= 0 && h.f != nil {
		h.f()
		h.f = nil
	}
}

type halfReader struct {
	io.Reader
	halfway
}

func (h *halfReader) Read(p []byte) (int, error) {
	n, err := h.Reader.Read(p[:min(len(p), 64<<10)])
	h.passed(n)
	return n, err
}

type halfWriter struct {
	io.Writer
	halfway
}

func (h *halfWriter) Write(p []byte) (int, error) {
	h.passed(len(p))
	return h.Writer.Write(p)
}

// feed runs a program that reads b, and calls f when it has read half.
func feed(b []byte, f func(), program string, args ...string) error {
	cmd := exec.Command(program, args...)
	cmd.Stdin = &halfReader{bytes.NewReader(b), halfway{len(b) / 2, f}}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", program, err, out)
	}
	return nil
}

// store copies b into a file on the mount.
func store(name string, b []byte, f func()) error {
	return feed(b, f, "dd", "of="+mounted(name), "bs=1M", "iflag=fullblock", "conv=fsync", "status=none")
}

// verify reads a file of the mount, calls f when half of it is read, and compares its checksum.
func verify(name string, want []byte, f func()) error {
	h := sha256.New()
	cat := exec.Command("cat", mounted(name))
	var stderr bytes.Buffer
	cat.Stdout, cat.Stderr = &halfWriter{h, halfway{len(want) / 2, f}}, &stderr
	if err := cat.Run(); err != nil {
		return fmt.Errorf("cat: %w: %s", err, &stderr)
	}
	if sum := sha256.Sum256(want); !bytes.Equal(h.Sum(nil), sum[:]) {
		return fmt.Errorf("%s: its checksum is wrong", name)
	}
	return nil
}

// The metadata leader is killed while tar unpacks. tar notices nothing, and another
// replica soon leads.
func TestLeaderKilled(t *testing.T) {
	m := start(t)
	src := filepath.Join(goroot(t), "src/encoding")
	tree, err := exec.Command("tar", "-C", src, "-c", ".").Output()
	mounttest.Check(t, err)
	to, err := os.MkdirTemp(mounted("."), "tree")
	mounttest.Check(t, err)
	leader := m.leader()
	name := fmt.Sprint("meta", leader.ID)
	mounttest.Check(t, feed(tree, func() { m.do("kill", name) }, "tar", "-C", to, "-xp"))
	if out, err := exec.Command("diff", "-r", src, to).CombinedOutput(); err != nil {
		t.Errorf("diff: %v: %s", err, out)
	}
	now := m.leader()
	rounds := now.Term - leader.Term
	if unled := m.unled(now); rounds < 1 || unled.Seconds() > 3*float64(rounds) {
		t.Errorf("replica %d leads after %v, in %d rounds of voting", now.ID, unled, rounds)
	}
	m.restart(name)
}

func goroot(t *testing.T) string {
	out, err := exec.Command("go", "env", "GOROOT").Output()
	mounttest.Check(t, err)
	return string(bytes.TrimSpace(out))
}

func (m *machines) leader() (l attr.ReplicaStatus) {
	m.t.Helper()
	mounttest.Eventually(m.t, "a replica leads", func() bool {
		for _, r := range m.Meta.ClusterStatus(m.t.Context()) {
			if r.Role == "leader" && r.Term > l.Term {
				l = r
			}
		}
		return l.ID != 0
	})
	return l
}

// unled returns the time without a leader before l was elected, from the replicas' logs. Each counts the ticks of its
// Raft clock, which stops while the machine has no time for the process. An election needs both replicas that are
// left, so the shorter time counts.
func (m *machines) unled(l attr.ReplicaStatus) time.Duration {
	m.t.Helper()
	line := regexp.MustCompile(fmt.Sprintf(`msg="metadata leader" replica=\d+ leader=%d term=%d unled=(\S+)`, l.ID, l.Term))
	var times []time.Duration
	for i := range 3 {
		log, err := os.ReadFile(filepath.Join(dir, "log", fmt.Sprint("meta", 1+i)))
		mounttest.Check(m.t, err)
		if found := line.FindSubmatch(log); found != nil {
			d, err := time.ParseDuration(string(found[1]))
			mounttest.Check(m.t, err)
			times = append(times, d)
		}
	}
	if len(times) == 0 {
		m.t.Fatalf("no replica says that replica %d leads in term %d", l.ID, l.Term)
	}
	m.t.Logf("the replicas had no leader for %v", times)
	return slices.Min(times)
}

// Two targets are killed while a file is written, and two others while it is read.
func TestTwoTargetsKilled(t *testing.T) {
	m := start(t)
	b := content(1, 64<<20)
	mounttest.Check(t, store("two", b, func() { m.do("kill", "store1"); m.do("kill", "store2") }))
	mounttest.Check(t, verify("two", b, nil))
	m.restart("store1", "store2")
	mounttest.Check(t, verify("two", b, func() { m.do("kill", "store3"); m.do("kill", "store4") }))
	m.restart("store3", "store4")
	mounttest.Check(t, verify("two", b, nil))
}

// A target is paused for longer than its lease, and a file is overwritten in that time.
// When the target wakes up, it finds requests with the old map, as from a client that was
// also paused. It must refuse these reads and writes, because its data is old.
func TestTargetPaused(t *testing.T) {
	m := start(t)
	old, fresh := content(2, 4<<20), content(3, 4<<20)
	mounttest.Check(t, store("paused", old, nil))
	victim := m.serving("paused", old, true)
	m.do("kill", victim.node, "STOP")
	mounttest.Eventually(t, "the target is down", func() bool { return !m.newest().IsUp(victim.Target) })
	mounttest.Check(t, store("paused", fresh, nil))
	answers := make(chan string, 20)
	for i := range cap(answers) / 2 {
		go func() { st, _ := victim.read(); answers <- fmt.Sprint("READ: ", st) }()
		go func() { answers <- fmt.Sprint("PREPARE: ", victim.prepare(2+i)) }()
	}
	m.do("kill", victim.node, "CONT")
	for range cap(answers) {
		if got := <-answers; regexp.MustCompile(": (unavailable|stale epoch)$").FindString(got) == "" {
			t.Errorf("after its sleep the target answers the old map's %s", got)
		}
	}
	mounttest.Check(t, verify("paused", fresh, nil))
	m.serving("paused", fresh, false)
}

// serving returns the first shard of a file once its target takes a read, and a write if that is asked for. The read
// must return the file's bytes. A target refuses both while a heartbeat is late, or if it was declared down meanwhile.
func (m *machines) serving(name string, want []byte, write bool) (s *shard) {
	m.t.Helper()
	mounttest.Eventually(m.t, "the target serves", func() bool {
		m.healthy()
		s = m.shardZero(name)
		st, got := s.read()
		if st == wire.StatusOK && !bytes.Equal(got, want[:len(got)]) {
			m.t.Fatalf("%s returns other bytes than those of the file", s.node)
		}
		if st == wire.StatusOK && write {
			st = s.prepare(1)
		}
		if st != wire.StatusOK && st != wire.StatusUnavailable && st != wire.StatusStaleEpoch {
			m.t.Fatalf("%s answers %v", s.node, st)
		}
		return st == wire.StatusOK
	})
	return s
}

// A shard sends requests for the first data shard of a file, with the map of the time when it was made.
type shard struct {
	wire.Common
	m    *machines
	conn transport.Conn
	node string // its name for the script
}

func (m *machines) shardZero(name string) *shard {
	m.t.Helper()
	a, err := m.Meta.Lookup(m.t.Context(), rfs.RootInode, name)
	mounttest.Check(m.t, err)
	cmap := m.newest()
	pool, slot, err := cmap.Slot(a.Layout, 0)
	mounttest.Check(m.t, err)
	at := cmap.NodeOf(slot.Members[0])
	conn, err := m.Transport.Dial(m.t.Context(), at.Addr)
	mounttest.Check(m.t, err)
	m.t.Cleanup(func() { conn.Close() })
	return &shard{wire.Common{Target: slot.Members[0], Key: rfs.ShardKey{Inode: a.Inode}, Pool: pool.ID, Slot: slot.ID, Epoch: slot.Epoch},
		m, conn, at.Domain}
}

func (s *shard) call(op wire.Op, hdr []byte, src, dst transport.Buf) (wire.Status, int) {
	rep, err := s.conn.Call(s.m.t.Context(), op, hdr, src, dst)
	if err != nil {
		s.m.t.Error(err)
	}
	return rep.Status, rep.Pushed
}

func (s *shard) read() (wire.Status, []byte) {
	buf, err := s.m.Arena.Get(s.m.t.Context(), rfs.BlockSize)
	if err != nil {
		s.m.t.Error(err)
		return 0, nil
	}
	defer buf.Release()
	st, n := s.call(wire.OpRead, wire.AppendRead(nil, &wire.Read{Common: s.Common, N: rfs.BlockSize}), nil, buf)
	return st, bytes.Clone(buf.Bytes()[:n])
}

// prepare sends a block for a stripe far beyond the file's end.
func (s *shard) prepare(stripe int) wire.Status {
	buf, err := s.m.Arena.Get(s.m.t.Context(), rfs.BlockSize)
	if err != nil {
		s.m.t.Error(err)
		return 0
	}
	defer buf.Release()
	clear(buf.Bytes())
	p := wire.Prepare{Common: s.Common, Tag: rfs.Tag{HLC: hlc.FromTime(time.Now()), Seq: uint32(stripe)}, Length: rfs.BlockSize}
	p.Key.Stripe += uint32(1000 + stripe)
	p.W.Add(0)
	sum := crc.Block(p.Key.Inode, p.Key.Stripe, 0, 0, buf.Bytes()[:rfs.BlockSize])
	st, _ := s.call(wire.OpPrepare, wire.AppendPrepare(nil, &p, nil, []uint32{sum}), buf, nil)
	return st
}

// The client's cable is pulled for a moment while it writes, and while it reads.
func TestClientCutOff(t *testing.T) {
	m := start(t)
	cut := func() {
		m.do("cut", "client")
		time.Sleep(2 * time.Second) // duration of the fault
		m.do("heal", "client")
	}
	b := content(4, 64<<20)
	mounttest.Check(t, store("cut", b, cut))
	mounttest.Check(t, verify("cut", b, cut))
}

// The client's cable is pulled for longer than its session's lease, so that other clients may change its files.
// None does. So the program that was writing goes on with the mount's next session, and the next mount finds all its bytes.
func TestClientLost(t *testing.T) {
	m := start(t)
	b := content(5, 16<<20)
	mounttest.Check(t, store("synced", b, nil))
	before := m.expired()
	err := store("lost", b, func() {
		top, err := os.Open(filepath.Dir(mounted("lost")))
		mounttest.Check(t, err)
		mounttest.Check(t, errors.Join(top.Sync(), top.Close())) // a name that is not reported ends with the session
		m.do("cut", "client")
		mounttest.Eventually(t, "the session expires", func() bool { return m.expired() > before })
		m.do("heal", "client")
	})
	mounttest.Check(t, err)
	mounttest.Check(t, verify("synced", b, nil))
	m.do("kill", "client", "TERM")
	m.restart("client")
	mounttest.Check(t, verify("synced", b, nil))
	mounttest.Check(t, verify("lost", b, nil))
}

// expired returns the number of expired sessions in the logs of the metadata replicas.
func (m *machines) expired() (n int) {
	for i := range 3 {
		log, err := os.ReadFile(filepath.Join(dir, "log", "meta"+strconv.Itoa(1+i)))
		mounttest.Check(m.t, err)
		n += bytes.Count(log, []byte(`msg="sessions expired"`))
	}
	return n
}
