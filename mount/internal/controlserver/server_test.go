package controlserver

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"os"
	"path"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/config"
	"rfs/internal/diskcache"
	"rfs/internal/host"
	"rfs/internal/mountapi/control"
	"rfs/internal/simnet"
	"rfs/internal/tree/permit"
	"rfs/node"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// The tests hand messages to the server of a real cluster, as the kernel would. Those of cmd/rfs go through mounts.

func must[T any](x T, err error) T {
	if err != nil {
		panic(err)
	}
	return x
}

const ada, bob = 61501, 61502

// secret is in each name that ada may not learn, and is the text of each file that she may not read.
const secret = "s3cr3t-of-bob"

// home is the directory that ada has open.
const home = "/" + secret + "/" + secret + "/home"

// A fixture is a cluster with files of ada and bob. Its server has no swarms, so that no message makes it dial an
// address.
type fixture struct {
	*Server
	ctx    context.Context
	dev    *node.DevCluster
	conn   *node.Cluster
	other  *client.FS // another node, which has made the files
	opened rfs.InodeID
}

func newFixture(tb testing.TB) *fixture {
	ctx := context.Background()
	d := must(node.Dev(config.WithSockets(ctx, simnet.Steady()), node.DevOptions{Replicas: 1, Targets: 3, Scheme: "ec:2+1", Slots: 4}))
	here, there := must(d.Connect()), must(d.Connect())
	fs, other := must(here.Files(ctx)), must(there.Files(ctx))
	files := resume.New(fs, false, nil, slog.New(slog.DiscardHandler))
	tb.Cleanup(func() {
		files.Stop()
		must(0, errors.Join(fs.Close(ctx), other.Close(ctx), here.Close(), there.Close(), d.Close()))
	})
	h := &fixture{Server: New(files, here.Meta, nil), ctx: ctx, dev: d, conn: there, other: other}
	h.Detached = true
	top := h.make("../..", attr.TypeDir|0o711, bob)
	must(0, there.Meta.SetQuota(ctx, top, attr.Quota{}))
	h.make("..", attr.TypeDir|0o700, bob)
	h.opened = h.make(".", attr.TypeDir|0o755, bob)
	h.make("own", attr.TypeDir|0o700, ada)
	h.make("closed", attr.TypeDir|0o700, bob)
	h.make("blind", attr.TypeDir|0o711, bob)
	h.make("link", attr.TypeLink|0o777, ada)
	h.SetCache(onlyFile{h.make("own/f", attr.TypeFile|0o600, ada)})
	h.make("private", attr.TypeFile|0o600, bob)
	for _, dir := range []string{"..", "closed", "blind"} {
		h.make(dir+"/"+secret+".txt", attr.TypeFile|0o600, bob)
		must(0, there.Meta.SetQuota(ctx, h.make(dir+"/"+secret, attr.TypeDir|0o755, bob), attr.Quota{Files: 9}))
	}
	must(there.Meta.CreateJob(ctx, attr.JobSpec{Name: "7", UID: bob, GID: bob}))
	return h
}

// make makes a file at a path from home. A symbolic link points to "closed".
func (h *fixture) make(name string, mode, uid uint32) rfs.InodeID {
	name = path.Join(home, name)
	spec := attr.MknodSpec{Mode: mode, UID: uid, GID: uid}
	switch mode & attr.TypeMask {
	case attr.TypeFile:
		f := must(h.other.CreatePath(h.ctx, name, attr.CreateSpec{Mode: mode & 0o777, UID: uid, GID: uid}, client.OpenWrite))
		must(f.WriteAt(h.ctx, []byte(map[uint32]string{ada: "mine", bob: secret}[uid]), 0))
		return must(f.Inode(), f.Close(h.ctx))
	case attr.TypeLink:
		spec.Target = "closed"
	}
	dir := must(h.other.Walk(h.ctx, path.Dir(name))).Inode
	made := must(h.other.Mknod(h.ctx, dir, path.Base(name), spec))
	return must(made.Inode, h.other.SyncDir(h.ctx, dir))
}

// onlyFile is a Cache that panics at anything but a range of one file.
type onlyFile struct {
	ino rfs.InodeID
}

func (onlyFile) Status() diskcache.Status { return diskcache.Status{} }

func (onlyFile) Drop(context.Context) error { panic("a user has dropped the cache") }

func (c onlyFile) Warm(_ context.Context, ino rfs.InodeID, off, n int64) (int64, error) {
	if _, ino = attr.SnapshotOf(ino); ino != c.ino || off < 0 || n < 0 || n > control.WarmStep || off > math.MaxInt64-n {
		panic(fmt.Sprintf("a user has warmed %d bytes from %d of %v", n, off, ino))
	}
	return n, nil
}

// call returns a request of ada, who has home open.
func (h *fixture) call(ctx context.Context) *call {
	v := must(h.identify(h.ctx, 0))
	v.subject = must(h.files.Getattr(h.ctx, h.opened))
	v.ctx, v.opened, v.startWaiting, v.caller = ctx, h.opened, func() {}, &permit.Caller{UID: ada, GID: ada}
	return v
}

// text returns a message. A | separates the names below.
func text(request, below string, args any) []byte {
	if m, ok := args.(proto.Message); ok {
		args = must(proto.Marshal(m))
	}
	m := control.Message{Request: request, Args: must(json.Marshal(args))}
	if below != "" {
		m.Below = bytes.Split([]byte(below), []byte("|"))
	}
	return must(json.Marshal(m))
}

// ask sends a request, and decodes the answer.
func ask[A, R any](v *call, r control.Request[A, R], below string, args any) (answer R, _ error) {
	out := make([]byte, control.BufferSize)
	n, err := v.serve(text(string(r), below, args), out)
	if err != nil {
		return answer, err
	}
	return answer, json.Unmarshal(out[:n], &answer)
}

func withFixture(t *testing.T, test func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) { test(t, newFixture(t)) })
}

var (
	oneName = func(name string) [][]byte { return [][]byte{[]byte(name)} }
	scanAll = &metapb.SubtreeQuery_Scan{Scan: &metapb.Scan{Attrs: true}}
)

// messages are ada's, with the errors that they must get. They also seed the fuzz target.
var messages = []struct {
	text []byte
	want error
}{
	{nil, rfs.ErrInvalid},
	{[]byte(`{"Request": "sum"}`), rfs.ErrInvalid},
	{[]byte(`{"Request": "sum", "Args": ` + strings.Repeat("[", 16000)), rfs.ErrInvalid},
	{text("later", "", nil), rfs.ErrUnsupported},
	{append(text("sum", "", nil), "\x00rest of the buffer"...), nil},
	{text("sum", "", "text"), rfs.ErrInvalid},
	{text("sum", "own", control.SumArgs{Counters: true}), nil},
	{text("sum", "own", control.SumArgs{Cookie: math.MaxUint64}), nil},
	{text("sum", "..", nil), rfs.ErrInvalid},
	{text("sum", "own|", nil), rfs.ErrInvalid},
	{text("sum", "own/f", nil), rfs.ErrInvalid},
	{text("sum", "own\x00", nil), rfs.ErrInvalid},
	{text("sum", strings.Repeat("n", 256), nil), rfs.ErrNameTooLong},
	{text("sum", "link|x", nil), rfs.ErrNotDir},
	{text("sum", "closed", nil), rfs.ErrAccess},
	{text("sum", "closed|missing", nil), rfs.ErrAccess},
	{text("sum", "blind", nil), rfs.ErrAccess},
	{text("sum", "blind|missing", nil), rfs.ErrNotFound},
	{text("layout", "own|f", control.LayoutArgs{Stripes: -1, Stripe: 0, Shard: math.MinInt}), nil},
	{text("layout", "own|f", control.LayoutArgs{Stripes: math.MaxInt, Stripe: math.MaxUint32, Shard: math.MaxInt}), nil},
	{text("quota", "", 0), nil},
	{text("quota", "closed", 0), rfs.ErrAccess},
	{text("quota", "", attr.UserAccount(bob)), rfs.ErrPermission},
	{text("quota", "", rfs.RootInode), rfs.ErrPermission},
	{text("quotas", "", 0), nil},
	{text("limits", "", nil), nil},
	{text("job", "", control.JobArgs{}), rfs.ErrInvalid},
	{text("job", "", control.JobArgs{Name: "7", Skip: math.MinInt}), nil},
	{text("job", "own|f", control.JobArgs{Name: "7"}), nil}, // as for a job that does not exist
	{text("job", "own|f", control.JobArgs{Name: "8"}), nil},
	{text("hash-leaves", "own", control.LeavesArgs{Names: oneName("f"), Like: rfs.RootInode}), nil},
	{text("hash-leaves", "own", control.LeavesArgs{Names: oneName("f"), Span: 1000}), nil},
	{text("hash-leaves", "own", control.LeavesArgs{Names: oneName("f"), Span: -1}), rfs.ErrInvalid},
	{text("hash-leaves", "own", control.LeavesArgs{Names: slices.Repeat(oneName("f"), 1000)}), nil},
	{text("hash-leaves", "", control.LeavesArgs{Names: oneName("private")}), rfs.ErrAccess},
	{text("hash-leaves", "private", control.LeavesArgs{Names: oneName("")}), rfs.ErrAccess},
	{text("hash-leaves", "", control.LeavesArgs{Names: oneName("link")}), unix.EAGAIN},
	{text("hash-seal", "link", nil), nil},
	{text("hash-seal", "closed", nil), rfs.ErrAccess},
	{text("await-closed", "own", oneName("f")), nil},
	{text("await-closed", "", oneName("private")), rfs.ErrAccess},
	{text("await-closed", "own", slices.Repeat(oneName("f"), 1000)), rfs.ErrInvalid},
	{text("cache drop", "", nil), unix.EPERM},
	{text("cache warm", "own|f", control.WarmArgs{Off: 0, Len: 4}), nil},
	{text("cache warm", "own|f", control.WarmArgs{Off: math.MaxInt64, Len: 4}), rfs.ErrInvalid},
	{text("cache warm", "own|f", control.WarmArgs{Off: 0, Len: control.WarmStep + 1}), rfs.ErrInvalid},
	{text("cache warm", "private", control.WarmArgs{Off: 0, Len: 4}), rfs.ErrAccess},
	{text("subtree-query", "", []byte{0xff}), rfs.ErrInvalid},
	{text("subtree-query", "", &metapb.SubtreeQuery{Dir: uint64(rfs.RootInode), Caller: &metapb.Caller{Uid: bob}, Op: scanAll}), nil},
}

// reveals reports whether a text in JSON has some bytes, also within a string in base64.
func reveals(text, hidden []byte) bool {
	for field := range bytes.SplitSeq(text, []byte(`"`)) {
		if plain, _ := base64.StdEncoding.AppendDecode(nil, field); bytes.Contains(field, hidden) || bytes.Contains(plain, hidden) {
			return true
		}
	}
	return false
}

func TestMessages(t *testing.T) {
	withFixture(t, func(t *testing.T, h *fixture) {
		for _, m := range messages {
			out := make([]byte, control.BufferSize)
			if n, err := h.call(h.ctx).serve(m.text, out); !errors.Is(err, m.want) || reveals(out, []byte(secret)) {
				t.Errorf("%.200s: %s, %v; want %v", m.text, out[:n], err, m.want)
			}
		}
	})
}

// A caller takes EIO for a failure of the mount, and gives up all other files.
func TestADamagedFileHasAnErrorOfItsOwn(t *testing.T) {
	withFixture(t, func(t *testing.T, h *fixture) {
		f := must(h.other.OpenPath(h.ctx, home+"/own/f", client.OpenRead))
		must(0, errors.Join(f.Sync(h.ctx), f.Close(h.ctx)))
		must(0, errors.Join(h.dev.StopTarget(0), h.dev.StopTarget(1)))
		for _, x := range must(h.dev.WaitMap(h.ctx, func(m *placement.Map) bool { return m.UpTargets() == 1 })).Targets {
			if x.State != placement.Up {
				must(0, h.conn.Meta.DeclareLost(h.ctx, x.ID))
			}
		}
		must(0, errors.Join(h.dev.StartTarget(h.ctx, 0), h.dev.StartTarget(h.ctx, 1)))
		time.Sleep(time.Minute)
		request := text("hash-leaves", "own", control.LeavesArgs{Names: oneName("f")})
		if _, err := h.call(h.ctx).serve(request, make([]byte, control.BufferSize)); !errors.Is(err, unix.EBADMSG) {
			t.Errorf("the hash of a doubtful file: %v", err)
		}
	})
}

// The kernel copies the whole buffer to the caller, with whatever an earlier request has left there.
func TestBufferIsCleared(t *testing.T) {
	withFixture(t, func(t *testing.T, h *fixture) {
		for _, c := range []struct {
			text []byte
			size int
			want error
		}{{text("sum", "", nil), control.BufferSize, nil}, {nil, control.BufferSize, rfs.ErrInvalid}, {text("sum", "", nil), 8, unix.EMSGSIZE}} {
			out := bytes.Repeat([]byte{1}, c.size)
			if n, err := h.Answer(h.ctx, 0, h.opened, c.text, out, nil); !errors.Is(err, c.want) || slices.Max(out[n:]) != 0 {
				t.Errorf("%s: %v, and the rest is %.20q", c.text, err, out[n:])
			}
		}
	})
}

func TestRestrictedCallers(t *testing.T) {
	withFixture(t, func(t *testing.T, h *fixture) {
		unknown := func() *call { v := h.call(h.ctx); v.caller = nil; return v }
		if _, err := ask(unknown(), control.SumRequest, "own", nil); !errors.Is(err, rfs.ErrAccess) {
			t.Errorf("an unknown caller lists ada's directory: %v", err)
		}
		if got := must(ask(unknown(), control.SubtreeQueryRequest, "", &metapb.SubtreeQuery{Op: scanAll})); got.Status != wire.StatusAccess {
			t.Errorf("an unknown caller scans: %+v", got)
		}
		cmd := &metapb.SubtreeCommand{Caller: &metapb.Caller{Uid: bob}, Op: &metapb.SubtreeCommand_SetTrash{SetTrash: &metapb.SetTrash{Keep: 1e12}}}
		for readOnly, want := range map[bool]wire.Status{false: wire.StatusPermission, true: wire.StatusReadOnly} {
			v := h.call(h.ctx)
			v.readOnly = readOnly
			if got := must(ask(v, control.SubtreeCommandRequest, "", cmd)); got.Status != want {
				t.Errorf("ada sets bob's trash: %+v, want %v", got, want)
			}
		}
	})
}

// A node that has a directory delegated reports its chmod later. The server goes by the new mode at once.
func TestChmodOnAnotherNode(t *testing.T) {
	withFixture(t, func(t *testing.T, h *fixture) {
		for _, request := range []string{"sum", "hash-seal", "quota"} {
			dir := h.make(request, attr.TypeDir|0o755, bob)
			must(h.files.Lookup(h.ctx, h.opened, request))
			for i := range 8 {
				h.make(fmt.Sprint(request, "/", secret, i), attr.TypeDir|0o755, bob)
			}
			must(h.other.Setattr(h.ctx, dir, attr.SetAttr{Mode: new(uint32(0o700))}))
			if _, err := h.call(h.ctx).serve(text(request, request, nil), make([]byte, control.BufferSize)); !errors.Is(err, rfs.ErrAccess) {
				t.Errorf("%s in a closed directory: %v", request, err)
			}
		}
	})
}

// Each page fits the buffer, also with the longest names, and all pages together have each name once.
func TestPages(t *testing.T) {
	withFixture(t, func(t *testing.T, h *fixture) {
		const dirs = 100
		for i := range dirs {
			dir := h.make(fmt.Sprintf("own/%03d%s", i, strings.Repeat("\xff", 252)), attr.TypeDir|0o700, ada)
			must(0, h.conn.Meta.SetQuota(h.ctx, dir, attr.Quota{Bytes: 1 << 60}))
		}
		seen := map[string]int{}
		for page := (control.SumPage{}); ; {
			page = must(ask(h.call(h.ctx), control.SumRequest, "own", control.SumArgs{Cookie: page.Next}))
			for _, name := range page.Dirs {
				seen["/"+string(name)]++
			}
			if page.Next == 0 {
				break
			}
		}
		for page := (control.QuotaPage{}); ; {
			page = must(ask(h.call(h.ctx), control.QuotasRequest, "own", page.Next))
			for _, q := range page.Quotas {
				seen[string(q.Local)]++
			}
			if page.Next == 0 {
				break
			}
		}
		if delete(seen, ""); !slices.Equal(slices.Collect(maps.Values(seen)), slices.Repeat([]int{2}, dirs)) { // "" is ada's own quota
			t.Errorf("both lists have %d names, so often: %v", len(seen), slices.Collect(maps.Values(seen)))
		}
	})
}

// A thread chooses its name, which stands before its ids in /proc.
func TestIdentify(t *testing.T) {
	if !host.OwnProc() {
		t.Skip("/proc is that of another pid namespace")
	}
	runtime.LockOSThread() // the thread ends with the test
	tid := uint32(unix.Gettid())
	must(0, os.WriteFile("/proc/thread-self/comm", []byte("\nUid: 7 7 7 7"), 0))
	want := os.Geteuid()
	if _ = unix.Setfsuid(ada); must(unix.SetfsuidRetUid(-1)) == ada { // only root may
		want = ada
	}
	if c, ok := Identify(tid); !ok || int(c.UID) != want || want == ada && c.Caps&(1<<unix.CAP_DAC_OVERRIDE) != 0 {
		t.Errorf("the caller is %+v, %v; want the user %d", c, ok, want)
	}
	if c, ok := Identify(math.MaxUint32); ok {
		t.Errorf("a thread that does not exist is %+v", c)
	}
}
