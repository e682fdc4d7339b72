package mount_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/testseed"
	"rfs/internal/mountapi/control"
	"rfs/mount/internal/controlserver"
	"rfs/mount/mounttest"
	"rfs/raftmeta/attr"
)

var controlClient = control.Client{Answered: func() {}}

// A person has the credentials of a thread.
type person struct {
	uid, gid uint32
	groups   []uint32
	caps     uint32
}

// as runs f in a thread with the credentials of p.
func (p person) as(t *testing.T, f func()) {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	header, root := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
	check(t, unix.Capget(&header, &root[0]))
	groups, err := unix.Getgroups()
	check(t, err)
	defer func() {
		check(t, errors.Join(unix.Capset(&header, &root[0]), unix.Setfsuid(0), unix.Setfsgid(0), unix.Setgroups(groups)))
	}()
	var theirs []int
	for _, g := range p.groups {
		theirs = append(theirs, int(g))
	}
	caps := root
	caps[0].Effective, caps[1].Effective = p.caps, 0
	check(t, errors.Join(unix.Setgroups(theirs), unix.Setfsgid(int(p.gid)), unix.Setfsuid(int(p.uid)), unix.Capset(&header, &caps[0])))
	f()
}

// A randomTree has random owners, modes and ACLs.
type randomTree struct {
	*rand.Rand
	paths []string
	attrs map[string]*attr.Attr
	acls  map[rfs.InodeID][]byte
}

func (r *randomTree) id() uint32 { return []uint32{0, 7001, 7002, 7003}[r.IntN(4)] }

func (r *randomTree) Getxattr(_ context.Context, ino rfs.InodeID, _ string) ([]byte, error) {
	return r.acls[ino], nil
}

func (r *randomTree) person() person {
	p := person{uid: r.id(), gid: r.id()}
	for g := range uint32(r.IntN(2) * 100) { // those that count come after them
		p.groups = append(p.groups, 100+g)
	}
	for range r.IntN(3) {
		p.groups = append(p.groups, r.id())
	}
	for _, c := range []int{unix.CAP_DAC_OVERRIDE, unix.CAP_DAC_READ_SEARCH, unix.CAP_FOWNER} {
		if r.IntN(6) == 0 {
			p.caps |= 1 << c
		}
	}
	return p
}

// perm returns a digit of a mode. Most directories are open, so that walks get deep.
func (r *randomTree) perm() uint16 { return uint16(r.IntN(8) | r.IntN(2)*5) }

func (r *randomTree) acl() attr.ACL {
	acl := attr.ACL{{Tag: attr.ACLUserObj}, {Tag: attr.ACLGroupObj}, {Tag: attr.ACLMask}, {Tag: attr.ACLOther}}
	for range 1 + r.IntN(4) {
		acl = append(acl, attr.ACLEntry{Tag: []uint16{attr.ACLUser, attr.ACLGroup}[r.IntN(2)], ID: r.id()})
	}
	slices.SortFunc(acl, func(a, b attr.ACLEntry) int { return cmp.Or(cmp.Compare(a.Tag, b.Tag), cmp.Compare(a.ID, b.ID)) })
	acl = slices.Compact(acl)
	for i := range acl {
		acl[i].Perm = r.perm()
	}
	return acl
}

func growTree(t *testing.T, rnd *rand.Rand, top string, n int) *randomTree {
	r := &randomTree{Rand: rnd, attrs: map[string]*attr.Attr{top: {Mode: attr.TypeDir | 0o777}}, acls: map[rfs.InodeID][]byte{}}
	dirs, files := []string{top}, []string{}
	for i := range n {
		path := fmt.Sprint(dirs[r.IntN(len(dirs))], "/", i)
		switch kind := r.IntN(10); {
		case kind < 4:
			check(t, os.Mkdir(path, 0o700))
			dirs = append(dirs, path)
		case kind == 4:
			check(t, os.Symlink(top, path))
			continue
		case kind == 5 && len(files) > 0:
			check(t, os.Link(files[r.IntN(len(files))], path))
			continue
		default:
			files = append(files, create(t, path, make([]byte, r.IntN(1000))...))
		}
		check(t, os.Chown(path, int(r.id()), int(r.id())))
		check(t, unix.Chmod(path, uint32(r.IntN(2)<<9)|uint32(r.perm()<<6|r.perm()<<3|r.perm())))
		var acl []byte
		if r.IntN(2) == 0 {
			acl = r.acl().Encode()
			check(t, unix.Setxattr(path, aclAccess, acl, 0))
		}
		st := stat(t, path)
		r.paths, r.acls[rfs.InodeID(st.Ino)] = append(r.paths, path), acl
		r.attrs[path] = &attr.Attr{Inode: rfs.InodeID(st.Ino), Mode: st.Mode, UID: st.Uid, GID: st.Gid, ACL: acl != nil}
	}
	return r
}

// du sums up a tree as du(1) does, by what the kernel allows. A directory whose entries have no attributes counts
// alone.
func du(path string, seen map[uint64]bool) (sum attr.Quota) {
	var st unix.Stat_t
	if unix.Lstat(path, &st) != nil || seen[st.Ino] {
		return sum
	}
	seen[st.Ino], sum = true, (&attr.Attr{Mode: st.Mode, Size: st.Size}).Counts()
	if st.Mode&attr.TypeMask == attr.TypeDir {
		entries, _ := os.ReadDir(path)
		for _, e := range entries {
			sum = sum.Add(du(path+"/"+e.Name(), seen))
		}
	}
	return sum
}

func controlSum(path string) (sum attr.Quota, closed []string, err error) {
	p, err := controlClient.Open(path, false)
	if err != nil {
		return sum, nil, err
	}
	defer p.Close()
	sum, err = p.Sum(func(dir string) { closed = append(closed, dir) })
	return sum, closed, err
}

// The control server's checks give what the kernel gives, and its sums are those of a walk by the same thread.
func TestControlChecksAsTheKernel(t *testing.T) {
	sharedMount(t)
	rnd := rand.New(rand.NewPCG(testseed.Of(t), 0))
	for range testseed.Steps(1, 30) {
		top := posix(t)
		r := growTree(t, rnd, top, 30)
		for range 8 {
			p := r.person()
			p.as(t, func() { r.compare(t, p, top) })
		}
	}
}

func (r *randomTree) compare(t *testing.T, p person, top string) {
	c, ok := controlserver.Identify(uint32(unix.Gettid()))
	if !ok {
		t.Fatal("this thread is not in /proc")
	}
	for _, path := range r.paths {
		a, dir := r.attrs[path], r.attrs[filepath.Dir(path)]
		if unix.Lstat(path, new(unix.Stat_t)) != nil {
			continue
		}
		for want := uint32(1); want <= 7; want++ {
			if kernel, ours := unix.Faccessat2(unix.AT_FDCWD, path, want, unix.AT_EACCESS), c.May(t.Context(), r, a, want); (kernel == nil) != (ours == nil) {
				t.Errorf("%+v wants %o of %+v with ACL %x: the kernel says %v, the control server %v", p, want, a, r.acls[a.Inode], kernel, ours)
			}
		}
		remove := unix.Rmdir // of the wrong type, which the kernel finds out after the permissions
		if a.IsDir() {
			remove = unix.Unlink
		}
		if kernel := remove(path); kernel != unix.EACCES && (kernel != unix.EPERM) != c.PassesSticky(dir, a) {
			t.Errorf("%+v removes %+v from %+v: the kernel says %v, the control server differs", p, a, dir, kernel)
		}
		if handle, err := controlClient.Open(path, false); err != nil {
			t.Errorf("%+v opens %s: %v", p, path, err)
		} else {
			if l, err := handle.Layout(0); err != nil || (l.Scheme != "") != a.IsRegular() {
				t.Errorf("%+v asks for the layout of %s: %+v, %v", p, path, l, err)
			}
			handle.Close()
		}
	}
	if sum, _, err := controlSum(top); err != nil || sum != du(top, map[uint64]bool{}) {
		t.Errorf("%+v sums up %+v (%v); du finds %+v", p, sum, err, du(top, map[uint64]bool{}))
	}
}

func TestControlAnswersInPages(t *testing.T) {
	sharedMount(t)
	d := posix(t)
	f := create(t, d+"/f", 'x')
	for i := range 60 {
		check(t, os.Mkdir(fmt.Sprint(d, "/\xff\n", strings.Repeat("x", 240), i), 0o755))
	}
	links := testseed.Steps(10, 1100) // a request looks at 1 024 entries
	for i := range links {
		check(t, os.Symlink("f", fmt.Sprint(d, "/", i)))
	}
	check(t, os.Link(f, d+"/g"))
	check(t, os.Truncate(f, 1<<30))
	if sum, closed, err := controlSum(d); err != nil || closed != nil || sum != (attr.Quota{Bytes: 1 << 30, Files: int64(62 + links)}) {
		t.Errorf("%+v, %q, %v", sum, closed, err)
	}
	p, err := controlClient.Open(f, false)
	check(t, err)
	defer p.Close()
	l, err := p.Layout(-1)
	if check(t, err); l.Count < 100 || len(l.Stripes) != int(l.Count) {
		t.Fatalf("%d of %d stripes", len(l.Stripes), l.Count)
	}
	for i, s := range l.Stripes {
		if n := len(l.Stripes[0].Shards); int(s.Stripe) != i || len(s.Shards) != n || s.Shards[n-1].Shard != n-1 {
			t.Errorf("stripe %d: %+v", i, s)
		}
	}
}

func TestControlRefusesBadRequests(t *testing.T) {
	sharedMount(t)
	d := posix(t)
	check(t, os.Mkdir(d+"/d", 0o700))
	create(t, d+"/d/f")
	check(t, os.Symlink("d", d+"/l"))
	dir, err := os.Open(d)
	check(t, err)
	defer dir.Close()
	const names = `{"Request": "layout", "Args": {}, "Below": [%s]}` // in base64
	for request, errno := range map[string]syscall.Errno{
		"":                                   unix.EINVAL,
		strings.Repeat("[", 1<<14):           unix.EINVAL,
		`{"Request": "sum", "Args": 7}`:      unix.EINVAL,
		`{"Request": "of a later release"}`:  unix.EOPNOTSUPP,
		`{"Request": "job", "Args": {}}`:     unix.EINVAL,
		`{"Request": "quota", "Args": 1}`:    unix.EPERM,
		fmt.Sprintf(names, `"Li4="`):         unix.EINVAL,  // ..
		fmt.Sprintf(names, `"ZA==", "Zg=="`): unix.EACCES,  // d/f
		fmt.Sprintf(names, `"bA==", "Zg=="`): unix.ENOTDIR, // l/f
		fmt.Sprintf(names, `"ZA=="`):         0,
	} {
		b := make([]byte, 1<<14)
		copy(b, request)
		person{uid: me, gid: me}.as(t, func() {
			n, _, got := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), control.Command, uintptr(unsafe.Pointer(&b[0])))
			if got != errno || got == 0 && len(bytes.TrimRight(b, "\x00")) != int(n) {
				t.Errorf("%.60s: %v, want %v; the buffer has %.200q", request, got, errno, bytes.TrimRight(b, "\x00"))
			}
		})
	}
	if _, err := controlClient.Open(t.TempDir(), false); !errors.Is(err, control.ErrNotMounted) {
		t.Errorf("another file system: %v", err)
	}
}

// The mount cannot tell who calls through an idmapped mount. The caller gets what the open directory proves, and no
// quota of a user.
func TestControlOfAnIdmappedMount(t *testing.T) {
	s, _ := mounttest.Shared(t)
	d, err := os.MkdirTemp(s.Mount(t, "unmapped", ""), "t")
	check(t, err)
	defer os.RemoveAll(d)
	check(t, os.Mkdir(d+"/names-only", 0o744))
	check(t, os.Chown(d+"/names-only", me, me)) // the caller's number, but another user
	create(t, d+"/names-only/f", 'x')
	create(t, d+"/f", 'x', 'y')

	ids := []syscall.SysProcIDMap{{ContainerID: 0, HostID: me, Size: 1}, {ContainerID: me, HostID: other, Size: 1}}
	holder := exec.Command("cat")
	holder.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER, UidMappings: ids, GidMappings: ids}
	in, err := holder.StdinPipe()
	check(t, err)
	if err := holder.Start(); err != nil {
		t.Skip("no user namespaces:", err)
	}
	defer func() { check(t, errors.Join(in.Close(), holder.Wait())) }()
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/user", holder.Process.Pid))
	check(t, err)
	defer ns.Close()
	tree, err := unix.OpenTree(unix.AT_FDCWD, d, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	check(t, err)
	defer unix.Close(tree)
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(ns.Fd())}); err != nil {
		t.Skip("this kernel maps no ids of FUSE:", err)
	}
	point := s.Point(t, "mapped")
	check(t, unix.MoveMount(tree, "", unix.AT_FDCWD, point, unix.MOVE_MOUNT_F_EMPTY_PATH))
	defer func() { check(t, unix.Unmount(point, unix.MNT_DETACH)) }()

	person{uid: me, gid: me}.as(t, func() {
		if sum, closed, err := controlSum(point); err != nil || len(closed) != 1 || sum != (attr.Quota{Bytes: 2, Files: 3}) {
			t.Errorf("%+v, %q, %v", sum, closed, err)
		}
		p, err := controlClient.Open(point, false)
		check(t, err)
		defer p.Close()
		if _, err := p.Quota(attr.UserAccount(me)); !errors.Is(err, control.ErrUnknownCaller) {
			t.Errorf("the quota of a user: %v", err)
		}
	})
}
