package bench

import (
	"bytes"
	"context"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs/bench/internal/harness"
)

// null is a FUSE file system with one directory that stores nothing. It shows the cost of FUSE itself. To be an upper
// bound for rfs it uses the same optimizations: direct I/O, requests of up to 1 MiB, the kernel's cache for names,
// attributes and small files, attributes with listings, and O_TRUNC with the open. It leaves locks to the kernel,
// because rfs answers a lock as fast as go-fuse answers any request.
type null struct {
	fuse.RawFileSystem
	point string
	srv   *fuse.Server // nil while it is not mounted
	last  atomic.Uint64
	names sync.Map // name -> *nullFile
	files sync.Map // node id -> *nullFile
	lists sync.Map // handle of an open directory -> []fuse.DirEntry

	// store, if set, holds the data of all files, one after the other. This works only if each file is written in a
	// single call, or sequentially while no other file is written.
	store *os.File
	end   atomic.Int64
}

type nullFile struct {
	id   uint64
	size atomic.Uint64
	at   atomic.Int64 // offset of the file's data in the store
}

func newNull(_ context.Context, dir string) (harness.System, error) {
	n := &null{RawFileSystem: fuse.NewDefaultRawFileSystem(), point: dir}
	n.last.Store(fuse.FUSE_ROOT_ID)
	return n, nil
}

// newNullOn is newNull with a store.
func newNullOn(ctx context.Context, dir, store string) (harness.System, error) {
	s, err := newNull(ctx, dir)
	if err == nil {
		s.(*null).store, err = os.Create(store)
	}
	return s, err
}

func (n *null) Close() error {
	if n.store != nil {
		defer n.store.Close()
	}
	return n.Unmount()
}

func (n *null) Usage() (Usage, error) { return OwnUsage() }

// Mount gives all clients the same mount, because there is no back end that separate mounts could share.
func (n *null) Mount(_ context.Context, clients int) (_ []string, err error) {
	n.srv, err = fuse.NewServer(n, n.point, &fuse.MountOptions{FsName: "null", Name: "null", MaxWrite: 1 << 20, MaxBackground: 64,
		DisableSplice: true, DirectMount: os.Geteuid() == 0,
		ExtraCapabilities: fuse.CAP_ASYNC_DIO | fuse.CAP_ATOMIC_O_TRUNC | fuse.CAP_HANDLE_KILLPRIV_V2})
	if err != nil {
		return nil, err
	}
	go n.srv.Serve()
	return slices.Repeat([]string{n.point}, clients), n.srv.WaitMount()
}

func (n *null) Unmount() error {
	if n.srv == nil {
		return nil
	}
	err := n.srv.Unmount()
	if err == nil {
		n.srv = nil
	}
	return err
}

func (n *null) file(id uint64) *nullFile {
	f, ok := n.files.Load(id)
	if !ok {
		return &nullFile{id: id}
	}
	return f.(*nullFile)
}

func (f *nullFile) attr(out *fuse.Attr) {
	out.Ino, out.Mode, out.Nlink, out.Size = f.id, syscall.S_IFREG|0o666, 1, f.size.Load()
	if f.id == fuse.FUSE_ROOT_ID {
		out.Mode, out.Nlink = syscall.S_IFDIR|0o777, 2
	}
}

// nullKept is how long the kernel keeps names and attributes. They change only through the one mount.
const nullKept = time.Hour

func (f *nullFile) entry(out *fuse.EntryOut) {
	out.NodeId, out.Generation = f.id, 1
	out.SetEntryTimeout(nullKept)
	out.SetAttrTimeout(nullKept)
	f.attr(&out.Attr)
}

func (n *null) Lookup(_ <-chan struct{}, _ *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	out.SetEntryTimeout(nullKept) // without a node id, the entry says that the name does not exist
	if f, ok := n.names.Load(name); ok {
		f.(*nullFile).entry(out)
	}
	return fuse.OK
}

func (n *null) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	n.file(in.NodeId).attr(&out.Attr)
	out.SetTimeout(nullKept)
	return fuse.OK
}

func (n *null) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	f := n.file(in.NodeId)
	if size, ok := in.GetSize(); ok {
		f.size.Store(size)
	}
	f.attr(&out.Attr)
	out.SetTimeout(nullKept)
	return fuse.OK
}

func (n *null) Create(_ <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	f := &nullFile{id: n.last.Add(1)}
	n.names.Store(name, f)
	n.files.Store(f.id, f)
	f.entry(&out.EntryOut)
	return n.Open(nil, &fuse.OpenIn{InHeader: fuse.InHeader{NodeId: f.id}, Flags: in.Flags}, &out.OpenOut)
}

func (n *null) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	const smallFile = 128 << 10 // as in mount/file.go
	f := n.file(in.NodeId)
	if in.Flags&syscall.O_TRUNC != 0 {
		f.size.Store(0)
	}
	out.OpenFlags = fuse.FOPEN_DIRECT_IO | fuse.FOPEN_PARALLEL_DIRECT_WRITES
	if in.Flags&(syscall.O_ACCMODE|syscall.O_DIRECT) == syscall.O_RDONLY && f.size.Load() <= smallFile {
		out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	}
	return fuse.OK
}

func (n *null) Unlink(_ <-chan struct{}, _ *fuse.InHeader, name string) fuse.Status {
	f, ok := n.names.LoadAndDelete(name)
	if !ok {
		return fuse.ENOENT
	}
	n.files.Delete(f.(*nullFile).id)
	return fuse.OK
}

func (n *null) Rename(_ <-chan struct{}, _ *fuse.RenameIn, name, newName string) fuse.Status {
	f, ok := n.names.LoadAndDelete(name)
	if !ok {
		return fuse.ENOENT
	}
	if old, replaced := n.names.Swap(newName, f); replaced {
		n.files.Delete(old.(*nullFile).id)
	}
	return fuse.OK
}

func (n *null) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	f, end := n.file(in.NodeId), in.Offset+uint64(len(data))
	for have := f.size.Load(); have < end && !f.size.CompareAndSwap(have, end); have = f.size.Load() {
	}
	if n.store == nil {
		return uint32(len(data)), fuse.OK
	}
	if at := n.end.Add(int64(len(data))) - int64(len(data)); in.Offset == 0 {
		f.at.Store(at)
	}
	done, err := n.store.WriteAt(data, f.at.Load()+int64(in.Offset))
	return uint32(done), fuse.ToStatus(err)
}

// nullBytes are the payload of all reads. They begin 64 bytes into a page, like the replies of rfs (mount/worker.go),
// because Zen 3 copies them several times slower from the start of a page. Go aligns an allocation of this size to a
// page.
var nullBytes = sync.OnceValue(func() []byte { return bytes.Repeat([]byte{1}, 64+1<<20)[64:] })

func (n *null) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	f := n.file(in.NodeId)
	left := f.size.Load()
	left -= min(left, in.Offset)
	if n.store != nil {
		got, err := n.store.ReadAt(buf[:min(uint64(len(buf)), left)], f.at.Load()+int64(in.Offset))
		return fuse.ReadResultData(buf[:got]), fuse.ToStatus(err)
	}
	return fuse.ReadResultData(nullBytes()[:min(uint64(len(buf)), left)]), fuse.OK
}

func (n *null) OpenDir(_ <-chan struct{}, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	var list []fuse.DirEntry
	n.names.Range(func(name, f any) bool {
		list = append(list, fuse.DirEntry{Name: name.(string), Ino: f.(*nullFile).id, Mode: syscall.S_IFREG, Off: uint64(len(list) + 1)})
		return true
	})
	out.Fh = n.last.Add(1)
	n.lists.Store(out.Fh, list)
	return fuse.OK
}

func (n *null) ReadDirPlus(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	list, _ := n.lists.Load(in.Fh)
	for _, e := range list.([]fuse.DirEntry)[in.Offset:] {
		entry := out.AddDirLookupEntry(e)
		if entry == nil {
			break
		}
		n.file(e.Ino).entry(entry)
	}
	return fuse.OK
}

func (n *null) ReleaseDir(in *fuse.ReleaseIn) { n.lists.Delete(in.Fh) }
