package mount_test

import (
	"context"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// A slowFile is on a file system of its own, whose direct reads keep their buffer pinned for as long as a test wants.
type slowFile struct {
	fs.Inode
	fd      int
	asked   chan struct{}
	answers chan []byte
}

func newSlowFile(t *testing.T) *slowFile {
	t.Helper()
	f, root, dir := &slowFile{asked: make(chan struct{}), answers: make(chan []byte)}, new(fs.Inode), t.TempDir()
	server, err := fs.Mount(dir, root, &fs.Options{
		MountOptions: fuse.MountOptions{DirectMount: true, MaxWrite: 1 << 20, DisableSplice: true}, // it hangs on ppc64le
		OnAdd:        func(ctx context.Context) { root.AddChild("f", root.NewPersistentInode(ctx, f, fs.StableAttr{}), false) },
	})
	check(t, err)
	t.Cleanup(func() { check(t, server.Unmount()) })
	f.fd = open(t, dir+"/f", unix.O_RDONLY)
	return f
}

func (*slowFile) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO | fuse.FOPEN_NOFLUSH, 0
}

func (f *slowFile) Read(context.Context, fs.FileHandle, []byte, int64) (fuse.ReadResult, syscall.Errno) {
	f.asked <- struct{}{}
	return fuse.ReadResultData(<-f.answers), 0
}

// read reads data into buf. It calls meanwhile after the kernel has pinned buf, and before the bytes arrive.
func (f *slowFile) read(buf, data []byte, meanwhile func()) (err error) {
	done := make(chan error)
	go func() {
		_, err := unix.Pread(f.fd, buf, 0)
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-f.asked:
	}
	defer func() { f.answers <- data; err = <-done }()
	meanwhile()
	return nil
}
