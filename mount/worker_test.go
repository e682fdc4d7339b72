package mount

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs/internal/host/hosttest"
)

// A meeting is a file system whose look-ups wait for each other, and do not say so.
type meeting struct {
	fuse.RawFileSystem
	missing sync.WaitGroup
}

func (*meeting) GetAttr(_ <-chan struct{}, _ *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	out.Mode = unix.S_IFDIR | 0o755
	return fuse.OK
}

func (m *meeting) Lookup(<-chan struct{}, *fuse.InHeader, string, *fuse.EntryOut) fuse.Status {
	m.missing.Done()
	m.missing.Wait()
	return fuse.ENOENT
}

// Requests get workers, however many others are stuck, and all workers end with the mount.
func TestStuckWorkersAreRelieved(t *testing.T) {
	point, fs := t.TempDir(), &meeting{RawFileSystem: fuse.NewDefaultRawFileSystem()}
	hosttest.Needs(t, hosttest.RootMounts)
	fd, err := openDevice(true, point, "test", DefaultOptions(true))
	if err != nil {
		t.Fatal(err)
	}
	d, err := newDevice(fd, fuse.NewProtocolServer(fs, &fuse.MountOptions{}), 0, Options{}, slog.Default())
	if err != nil {
		t.Fatal(errors.Join(err, detach(point)))
	}
	const callers = 2 * maxResting
	fs.missing.Add(callers)
	served := make(chan error)
	go func() { served <- d.serve(func() {}) }()
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() {
			if _, err := os.Stat(fmt.Sprint(point, "/", i)); !errors.Is(err, unix.ENOENT) {
				t.Errorf("look-up %d: %v", i, err)
			}
		})
	}
	wg.Wait()
	if err := errors.Join(unix.Unmount(point, unix.MNT_FORCE|unix.MNT_DETACH), <-served); err != nil {
		t.Error(err)
	}
}
