package objects

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/versity/versitygw/s3err"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A Target is an object that is to be written.
type Target struct {
	Key  string
	Meta Meta
	// If is an optional precondition. It is called with the existing object, or nil if there is none. The write takes
	// effect only if it returns nil and that object has not changed since.
	If func(*Object) error
}

// Put stores an object atomically. The object is durable when Put returns.
//
//	up to a cell   read the body -> PublishBytes
//	longer         make a file without a name -> read and write the body -> sync -> Publish
func (b *Bucket) Put(ctx context.Context, t Target, body Body) (*Object, error) {
	if err := checkNewKey(t.Key, body.Size); err != nil {
		return nil, err
	}
	in, err := b.s.newIntake(body)
	if err != nil {
		return nil, err
	}
	defer in.end()
	p, last, err := in.next()
	switch {
	case err != nil:
		return nil, err
	case strings.HasSuffix(t.Key, "/"):
		return b.putDirectory(ctx, t, in.digest())
	case last && !b.s.limitsRequests(ctx):
		o, err := b.publish(ctx, t, in.digest(), func(dir *attr.Attr, f *metapb.Published) (attr.Attr, error) {
			return b.s.FS.PublishBytes(ctx, dir, p, f)
		})
		if !errors.Is(err, rfs.ErrUnsupported) {
			return o, err
		}
	}
	return b.write(ctx, t, 0, func(f *resume.File) (_ Digest, err error) {
		for off := int64(0); err == nil; p, last, err = in.next() {
			if _, err := f.WriteAt(ctx, p, off); err != nil || last {
				return in.digest(), err
			}
			off += int64(len(p))
		}
		return Digest{}, err
	})
}

// limitsRequests reports whether `rfs job limit --ops` applies to a request. It must then send commands of its own,
// since PublishBytes shares one among all users.
func (s *Store) limitsRequests(ctx context.Context) bool {
	ops, _ := s.Meta.IsLimited(ctx)
	return ops
}

func checkNewKey(key string, size int64) error {
	switch {
	case len(key) > maxKey:
		return s3err.GetKeyTooLongErr(int64(len(key)), maxKey)
	case size > 0 && strings.HasSuffix(key, "/"):
		return s3err.GetAPIError(s3err.ErrDirectoryObjectContainsData)
	}
	return checkKey(key)
}

// write creates an unnamed file, calls fill to write it, and publishes it under t.Key. If anything fails, the unnamed
// file disappears when it is closed or the session ends.
func (b *Bucket) write(ctx context.Context, t Target, flags client.OpenFlags, fill func(*resume.File) (Digest, error)) (o *Object, err error) {
	var f *resume.File
	err = b.retryStale(ctx, func() error {
		at, err := b.findDestination(ctx, t, true)
		if err == nil { // the deepest existing directory gives the same inherited settings as the missing ones
			f, _, err = b.s.FS.Create(ctx, at.dir().Inode, "", attr.CreateSpec{Mode: 0o666, Umask: b.u.Umask, UID: b.u.UID, GID: b.u.GID}, client.OpenWrite|flags)
		}
		if errors.Is(err, rfs.ErrNotFound) {
			return rfs.ErrStale
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	d, err := fill(f)
	if err == nil {
		err = f.Sync(ctx)
	}
	if err != nil {
		b.discard(f)
		return nil, err
	}
	o, err = b.publish(ctx, t, d, func(dir *attr.Attr, as *metapb.Published) (attr.Attr, error) {
		as.Inode = uint64(f.Inode())
		return b.s.FS.Publish(ctx, dir, as)
	})
	if err != nil {
		b.discard(f)
		return nil, err
	}
	// If the gateway died with the file open, the service would give its bytes a new version, and the object would
	// lose its ETag.
	return o, cmp.Or(f.Close(ctx), b.s.FS.SyncDir(ctx, f.Inode()))
}

// maxDiscards bounds the files that are closed in the background.
const maxDiscards = 256

// discard closes an unpublished file in the background, so that the request does not wait for an unreachable cluster.
// If too many closes are pending it does wait. The request then still counts as a transfer, so further clients get
// SlowDown.
func (b *Bucket) discard(f interface{ Close(context.Context) error }) {
	end := func() {
		_ = f.Close(context.Background())
		b.s.discards.Add(-1)
	}
	if b.s.discards.Add(1) > maxDiscards {
		end()
	} else {
		go end()
	}
}

// A destination is where a new object goes.
type destination struct {
	keyPath
	file *metapb.Published
	old  *attr.Attr // the existing file; nil if there is none, or findDestination has not looked
	bare bareTree   // the directories to remove first, if old is a directory
}

// findDestination finds where an object goes, and checks that the user may put it there. It looks up the existing file
// only if look is set or t has a condition; otherwise the metadata service does that.
func (b *Bucket) findDestination(ctx context.Context, t Target, look bool) (at destination, err error) {
	if at.keyPath, err = b.walk(ctx, t.Key); errors.Is(err, rfs.ErrNotDir) {
		return at, errParentIsFile
	} else if err != nil {
		return at, err
	}
	at.file = &metapb.Published{Path: []byte(at.rest), Caller: b.u.ToPB(), Umask: b.u.Umask}
	if !at.dirsExist() {
		at.file.DirXattrs = []*metapb.Xattr{{Name: []byte(impliedName), Value: []byte("1")}}
	}
	if at.rest == "" {
		return at, rfs.ErrExist
	}
	if err := b.may(ctx, at.dir(), permit.Write|permit.Search); err != nil || !look && t.If == nil {
		return at, err
	}
	a, o, err := b.find(ctx, &at.keyPath)
	if at.old = a; err == nil && a != nil && a.IsDir() {
		at.bare, err = b.bareAt(ctx, &at.keyPath, a)
	}
	switch free := a == nil || a.IsDir(); {
	case err != nil:
	case free && t.If != nil:
		at.file.Replaces, err = new(uint64(0)), t.If(nil)
	case free:
	case !b.u.PassesSticky(at.dir(), a):
		err = rfs.ErrAccess
	case t.If != nil || a.IsLinked():
		o = cmp.Or(o, objectOf(t.Key, a, nil))
		if at.file.Replaces, at.file.Content = new(uint64(a.Inode)), o.attr.Content; t.If != nil {
			err = t.If(o)
		}
	}
	return at, err
}

// publish calls send to give an object its name. It retries if other clients change the path meanwhile.
func (b *Bucket) publish(ctx context.Context, t Target, d Digest, send func(dir *attr.Attr, f *metapb.Published) (attr.Attr, error)) (o *Object, err error) {
	look := false
	err = b.retryStale(ctx, func() error {
		at, err := b.findDestination(ctx, t, look)
		if look = true; err != nil {
			return err
		}
		at.file.Xattrs = t.Meta.with(&d)
		var a attr.Attr
		if err = b.s.removeBare(ctx, at.bare); err == nil {
			a, err = send(at.dir(), at.file)
		}
		switch {
		case err == nil:
			if o = objectOf(t.Key, &a, nil); d.HasMD5() {
				o.ETag = d.ETag
			}
			o.Checksum = d.Checksum
		case errors.Is(err, rfs.ErrExist), errors.Is(err, rfs.ErrIsDir):
			return rfs.ErrStale
		case errors.Is(err, rfs.ErrNotEmpty):
			return errIsDirectory
		case errors.Is(err, rfs.ErrNotDir):
			return errParentIsFile
		}
		return err
	})
	return o, err
}

// putDirectory creates a directory object, or marks an existing directory as an object.
//
// Some libraries PUT every parent directory of their files. As with mkdir -p, that succeeds for an existing directory
// even without permission. Nothing is changed then, so it applies only to requests without metadata, tags or a
// condition.
func (b *Bucket) putDirectory(ctx context.Context, t Target, d Digest) (*Object, error) {
	o, err := b.publish(ctx, t, d, func(dir *attr.Attr, f *metapb.Published) (attr.Attr, error) { return b.s.FS.Publish(ctx, dir, f) })
	if !errors.Is(err, rfs.ErrExist) {
		return o, err
	}
	err = b.retryStale(ctx, func() error {
		w, err := b.walk(ctx, t.Key)
		if err != nil || w.rest != "" {
			return cmp.Or(err, rfs.ErrUnavailable) // the directory has just been removed; the client will retry
		}
		if _, o, err = b.find(ctx, &w); err == nil && t.If != nil {
			err = t.If(o)
		}
		if err != nil {
			return err
		}
		err = b.replaceMeta(ctx, w.dir(), t.Meta, d.encode())
		if errors.Is(err, rfs.ErrAccess) && t.If == nil && len(t.Meta.User())+len(t.Meta.Tags()) == 0 {
			return nil
		}
		return err
	})
	return &Object{Key: t.Key, Modified: time.Now(), Digest: d}, err
}

// replaceMeta replaces a directory's S3 metadata. The directory is marked as an object if etag is not nil.
func (b *Bucket) replaceMeta(ctx context.Context, dir *attr.Attr, m Meta, etag []byte) error {
	old, err := b.s.xattrs(ctx, dir)
	if err != nil {
		return err
	}
	changes := attr.Xattrs{etagName: etag}
	for name := range Meta(old).Copy() {
		changes[name] = nil
	}
	for name, value := range m {
		changes[name] = value
	}
	return b.setXattrs(ctx, dir, changes)
}

// Copy stores bytes [off, off+n) of src as a new object. A range shorter than the buffer is copied, and a longer one
// is cloned. If the source lacks the requested kind of checksum, all bytes must be read to compute it.
func (b *Bucket) Copy(ctx context.Context, t Target, src *Reader, off, n int64, algorithm string, buffer []byte) (*Object, error) {
	var d Digest
	if n == src.Size {
		d = Digest{ETag: src.ETag, Checksum: src.Checksum}
	}
	body := Body{Reader: src.section(ctx, off, n), Size: n, Checksum: Checksum{Algorithm: cmp.Or(algorithm, d.Checksum.Algorithm)}, Buffer: buffer}
	if n < int64(len(buffer)) || strings.HasSuffix(t.Key, "/") {
		return b.Put(ctx, t, body)
	}
	if err := checkNewKey(t.Key, n); err != nil {
		return nil, err
	}
	return b.write(ctx, t, 0, func(f *resume.File) (_ Digest, err error) {
		if algorithm != "" && (algorithm != d.Checksum.Algorithm || strings.Contains(d.Checksum.Value, "-")) {
			if d, err = b.s.digestOf(body); err != nil {
				return d, err
			}
		}
		return d, src.share(ctx, off, f, 0, n)
	})
}

// share clones n bytes of the object into dst. It copies them where cloning is impossible, as between pools.
func (r *Reader) share(ctx context.Context, off int64, dst *resume.File, at, n int64) error {
	for n > 0 {
		done, err := r.file.CloneRange(ctx, off, dst, at, n)
		if errors.Is(err, rfs.ErrUnsupported) {
			done, err = r.file.CopyRange(ctx, off, dst, at, n)
		}
		if err != nil {
			return err
		} else if done == 0 {
			return ErrChanged
		}
		off, at, n = off+done, at+done, n-done
	}
	return r.unchanged(ctx)
}
