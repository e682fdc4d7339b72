package control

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
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/config"
	"rfs/internal/diskcache"
	"rfs/internal/simnet"
	"rfs/internal/tree/permit"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// The tests hand messages to the door of a real cluster, as the kernel would. Those of cmd/rfs go through mounts.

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

// A house is a cluster with files of ada and bob. Its door has no swarms, so that no message makes it dial an address.
type house struct {
	*Door
	ctx    context.Context
	conn   *node.Cluster
	other  *client.FS // another node, which has made the files
	opened rfs.InodeID
}

func newHouse(tb testing.TB) *house {
	ctx := context.Background()
	d := must(node.Dev(config.WithSockets(ctx, simnet.Steady()), node.DevOptions{Replicas: 1, Targets: 3, Scheme: "ec:2+1", Slots: 4}))
	here, there := must(d.Connect()), must(d.Connect())
	fs, other := must(here.Files(ctx)), must(there.Files(ctx))
	files := resume.New(fs, false, nil, slog.New(slog.DiscardHandler))
	tb.Cleanup(func() {
		files.Stop()
		must(0, errors.Join(fs.Close(ctx), other.Close(ctx), here.Close(), there.Close(), d.Close()))
	})
	h := &house{Door: New(files, here.Meta, nil), ctx: ctx, conn: there, other: other}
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
func (h *house) make(name string, mode, uid uint32) rfs.InodeID {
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
	if _, ino = attr.SnapshotOf(ino); ino != c.ino || off < 0 || n < 0 || n > WarmStep || off > math.MaxInt64-n {
		panic(fmt.Sprintf("a user has warmed %d bytes from %d of %v", n, off, ino))
	}
	return n, nil
}

// visit returns a visit of ada to home.
func (h *house) visit(ctx context.Context) *visit {
	v := must(h.identify(h.ctx, 0))
	v.at = must(h.files.Getattr(h.ctx, h.opened))
	v.ctx, v.opened, v.idles, v.caller = ctx, h.opened, func() {}, &permit.Caller{UID: ada, GID: ada}
	return v
}

// text returns a message. A | separates the names below.
func text(request, below string, args any) []byte {
	if m, ok := args.(proto.Message); ok {
		args = must(proto.Marshal(m))
	}
	m := message{Request: request, Args: must(json.Marshal(args))}
	if below != "" {
		m.Below = bytes.Split([]byte(below), []byte("|"))
	}
	return must(json.Marshal(m))
}

// knock sends a request, and decodes the answer.
func knock[A, R any](v *visit, r request[A, R], below string, args any) (answer R, _ error) {
	out := make([]byte, bufferSize)
	n, err := v.serve(text(string(r), below, args), out)
	if err != nil {
		return answer, err
	}
	return answer, json.Unmarshal(out[:n], &answer)
}

func inHouse(t *testing.T, test func(*testing.T, *house)) {
	synctest.Test(t, func(t *testing.T) { test(t, newHouse(t)) })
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
	{text("sum", "own", sumArgs{Counters: true}), nil},
	{text("sum", "own", sumArgs{Cookie: math.MaxUint64}), nil},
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
	{text("layout", "own|f", layoutArgs{-1, 0, math.MinInt}), nil},
	{text("layout", "own|f", layoutArgs{math.MaxInt, math.MaxUint32, math.MaxInt}), nil},
	{text("quota", "", 0), nil},
	{text("quota", "closed", 0), rfs.ErrAccess},
	{text("quota", "", attr.UserAccount(bob)), rfs.ErrPermission},
	{text("quota", "", rfs.RootInode), rfs.ErrPermission},
	{text("quotas", "", 0), nil},
	{text("limits", "", nil), nil},
	{text("job", "", jobArgs{}), rfs.ErrInvalid},
	{text("job", "", jobArgs{"7", math.MinInt}), nil},
	{text("job", "own|f", jobArgs{Name: "7"}), nil}, // as for a job that does not exist
	{text("job", "own|f", jobArgs{Name: "8"}), nil},
	{text("hash-leaves", "own", leavesArgs{Names: oneName("f"), Like: rfs.RootInode}), nil},
	{text("hash-leaves", "own", leavesArgs{Names: oneName("f"), Span: 1000}), nil},
	{text("hash-leaves", "own", leavesArgs{Names: oneName("f"), Span: -1}), rfs.ErrInvalid},
	{text("hash-leaves", "own", leavesArgs{Names: slices.Repeat(oneName("f"), 1000)}), nil},
	{text("hash-leaves", "", leavesArgs{Names: oneName("private")}), rfs.ErrAccess},
	{text("hash-leaves", "private", leavesArgs{Names: oneName("")}), rfs.ErrAccess},
	{text("hash-leaves", "", leavesArgs{Names: oneName("link")}), unix.EAGAIN},
	{text("hash-seal", "link", nil), nil},
	{text("hash-seal", "closed", nil), rfs.ErrAccess},
	{text("await-closed", "own", oneName("f")), nil},
	{text("await-closed", "", oneName("private")), rfs.ErrAccess},
	{text("await-closed", "own", slices.Repeat(oneName("f"), 1000)), rfs.ErrInvalid},
	{text("cache drop", "", nil), unix.EPERM},
	{text("cache warm", "own|f", warmArgs{0, 4}), nil},
	{text("cache warm", "own|f", warmArgs{math.MaxInt64, 4}), rfs.ErrInvalid},
	{text("cache warm", "own|f", warmArgs{0, WarmStep + 1}), rfs.ErrInvalid},
	{text("cache warm", "private", warmArgs{0, 4}), rfs.ErrAccess},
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
	inHouse(t, func(t *testing.T, h *house) {
		for _, m := range messages {
			out := make([]byte, bufferSize)
			if n, err := h.visit(h.ctx).serve(m.text, out); !errors.Is(err, m.want) || reveals(out, []byte(secret)) {
				t.Errorf("%.200s: %s, %v; want %v", m.text, out[:n], err, m.want)
			}
		}
	})
}

// The kernel copies the whole buffer to the caller, with whatever an earlier request has left there.
func TestBufferIsCleared(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		for _, c := range []struct {
			text []byte
			room int
			want error
		}{{text("sum", "", nil), bufferSize, nil}, {nil, bufferSize, rfs.ErrInvalid}, {text("sum", "", nil), 8, unix.EMSGSIZE}} {
			out := bytes.Repeat([]byte{1}, c.room)
			if n, err := h.Answer(h.ctx, 0, h.opened, c.text, out, nil); !errors.Is(err, c.want) || slices.Max(out[n:]) != 0 {
				t.Errorf("%s: %v, and the rest is %.20q", c.text, err, out[n:])
			}
		}
	})
}

func TestRestrictedCallers(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		unknown := func() *visit { v := h.visit(h.ctx); v.caller = nil; return v }
		if _, err := knock(unknown(), sumPage, "own", nil); !errors.Is(err, rfs.ErrAccess) {
			t.Errorf("an unknown caller lists ada's directory: %v", err)
		}
		if got := must(knock(unknown(), subtreeQuery, "", &metapb.SubtreeQuery{Op: scanAll})); got.Status != wire.StatusAccess {
			t.Errorf("an unknown caller scans: %+v", got)
		}
		cmd := &metapb.SubtreeCommand{Caller: &metapb.Caller{Uid: bob}, Op: &metapb.SubtreeCommand_SetTrash{SetTrash: &metapb.SetTrash{Keep: 1e12}}}
		for readOnly, want := range map[bool]wire.Status{false: wire.StatusPermission, true: wire.StatusReadOnly} {
			v := h.visit(h.ctx)
			v.readOnly = readOnly
			if got := must(knock(v, subtreeCommand, "", cmd)); got.Status != want {
				t.Errorf("ada sets bob's trash: %+v, want %v", got, want)
			}
		}
	})
}

// A node that has a directory delegated reports its chmod later. The door goes by the new mode at once.
func TestChmodOnAnotherNode(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		for _, request := range []string{"sum", "hash-seal", "quota"} {
			dir := h.make(request, attr.TypeDir|0o755, bob)
			must(h.files.Lookup(h.ctx, h.opened, request))
			for i := range 8 {
				h.make(fmt.Sprint(request, "/", secret, i), attr.TypeDir|0o755, bob)
			}
			must(h.other.Setattr(h.ctx, dir, attr.SetAttr{Mode: new(uint32(0o700))}))
			if _, err := h.visit(h.ctx).serve(text(request, request, nil), make([]byte, bufferSize)); !errors.Is(err, rfs.ErrAccess) {
				t.Errorf("%s in a closed directory: %v", request, err)
			}
		}
	})
}

// Each page fits the buffer, also with the longest names, and all pages together have each name once.
func TestPages(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		const dirs = 100
		for i := range dirs {
			dir := h.make(fmt.Sprintf("own/%03d%s", i, strings.Repeat("\xff", 252)), attr.TypeDir|0o700, ada)
			must(0, h.conn.Meta.SetQuota(h.ctx, dir, attr.Quota{Bytes: 1 << 60}))
		}
		seen := map[string]int{}
		for page := (partialSum{}); ; {
			page = must(knock(h.visit(h.ctx), sumPage, "own", sumArgs{Cookie: page.Next}))
			for _, name := range page.Dirs {
				seen["/"+string(name)]++
			}
			if page.Next == 0 {
				break
			}
		}
		for page := (quotaList{}); ; {
			page = must(knock(h.visit(h.ctx), quotasPage, "own", page.Next))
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
	if !OwnProc() {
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

// Users choose the paths in mountinfo.
func TestViews(t *testing.T) {
	for lines, want := range map[string]view{
		`1 1 0:77 / /0:7\040-\040fuse.rfs rw - fuse.rfs rfs rw`:                              {},
		`1 1 0:7 /ro, /idmapped\040-\040x rw,nodev shared:1 - fuse.rfs rfs ro`:               {fsType: "fuse.rfs", roots: []string{"/ro,"}},
		"1 1 0:7 / /a ro,idmapped - fuse.rfs rfs rw\n2 1 0:7 / /b rw - fuse.rfs rfs rw\n3 1": {fsType: "fuse.rfs", idmapped: true, readOnly: true, roots: []string{"/", "/"}},
	} {
		file := filepath.Join(t.TempDir(), "mountinfo")
		must(0, os.WriteFile(file, []byte(lines), 0o600))
		if got := must(viewOf(file, unix.Mkdev(0, 7))); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, want %+v", lines, got, want)
		}
	}
}
