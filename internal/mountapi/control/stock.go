package control

import (
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A staging has the mount hash the files that it has just closed (package stock). The kernel tells the mount of a close after the call has returned,
// and no hash is recorded until the metadata service has heard of it.

var awaitClosed = define("await-closed", (*visit).awaitClosed)

// closeTime bounds that wait: another program may keep a file open.
const closeTime = 5 * time.Second

func (v *visit) awaitClosed(names [][]byte) (none struct{}, _ error) {
	if len(names) > attr.MaxHashed || attr.IsSnapshot(v.at.Inode) {
		return none, rfs.ErrInvalid
	}
	op := &metapb.StampHashes{}
	for _, name := range names {
		a, err := v.readableFile(name)
		if err != nil {
			return none, err
		}
		op.Inodes = append(op.Inodes, uint64(a.Inode))
	}
	v.idles()
	for wait := time.Millisecond; ; wait *= 2 {
		all, err := v.meta.StampHashes(v.ctx, op)
		if err != nil || !slices.ContainsFunc(all, func(x *metapb.Response) bool { return x.GetOffset() == 0 }) || 2*wait > closeTime || !pause.For(v.ctx, wait) {
			return none, err
		}
	}
}

// AwaitClosed returns when the hashes of files in the place can be recorded, or after some seconds.
func (p *Handle) AwaitClosed(names []string) error {
	var args [][]byte
	for _, name := range names {
		args = append(args, []byte(name))
	}
	_, err := awaitClosed.ask(p, args)
	return err
}

// MayAnswer reports whether an open directory is on a mount of rfs, or on a FUSE mount that is in no directory tree and so has no name.
func MayAnswer(dir *os.File) bool {
	var fs unix.Statfs_t
	st, err := statx(int(dir.Fd()), "", unix.AT_EMPTY_PATH)
	if err != nil {
		return false
	}
	v, err := viewOf("/proc/self/mountinfo", unix.Mkdev(st.Dev_major, st.Dev_minor))
	return err == nil && (v.fsType == "fuse.rfs" || v.fsType == "" && unix.Fstatfs(int(dir.Fd()), &fs) == nil && fs.Type == unix.FUSE_SUPER_MAGIC)
}

// At returns the place of a directory that is open for reading. It is open for as long as that is, and is not closed itself.
func At(dir *os.File) *Handle {
	return &Handle{Path: dir.Name(), client: &Client{Answered: func() {}}, fd: int(dir.Fd())}
}
