package objects

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/versity/versitygw/s3err"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/random"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
	"rfs/s3/internal/expiry"
)

const (
	// uploadPrefix is the name prefix of the directory that holds an upload's parts.
	uploadPrefix = attr.UploadPrefix
	// uploadRecords is the key prefix of upload records.
	uploadRecords = "upload/"
	recordVersion = 1
)

// An Upload is an unfinished multipart upload. Its record is written first and removed last, so that no part is ever
// without one.
type Upload struct {
	Key string `json:"-"`
	ID  string `json:"-"`

	Version int         `json:"version"`
	Owner   uint32      `json:"uid"`
	Holder  rfs.InodeID `json:"holder"`
	Created time.Time   `json:"created"`
	Expires time.Time   `json:"expires"`
	Meta    Meta        `json:"xattrs,omitempty"`
	// Algorithm is the checksum algorithm of the parts and the object, if any. Type is "COMPOSITE" or "FULL_OBJECT".
	Algorithm string `json:"algorithm,omitempty"`
	Type      string `json:"checksum_type,omitempty"`

	record string
}

// uploadKey returns the record-key prefix of the bucket's uploads whose object keys begin with prefix.
func (b *Bucket) uploadKey(prefix string) string {
	return fmt.Sprintf("%s%016x/%s", uploadRecords, uint64(b.top.Inode), prefix)
}

// Begin starts an upload and returns its id. The parts are stored where the object will be, so that they count against
// the same quotas and use the same pool.
func (b *Bucket) Begin(ctx context.Context, t Target, algorithm, typ string) (id string, err error) {
	if err := checkNewKey(t.Key, 1); err != nil {
		return "", err
	}
	_, now, err := b.s.Meta.Time(ctx)
	if err != nil {
		return "", err
	}
	u := &Upload{
		ID:      fmt.Sprintf("%016x%016x", now.UnixNano(), random.Uint64()), // sorts by age, as listings require
		Version: recordVersion, Owner: b.u.UID, Created: now, Expires: now.Add(b.s.UploadTime), Meta: t.Meta, Algorithm: algorithm, Type: typ,
	}
	u.record = b.uploadKey(t.Key) + "\x00" + u.ID
	err = b.retryStale(ctx, func() error {
		at, err := b.findDestination(ctx, t, true)
		if err != nil {
			return err
		}
		u.Holder = at.dir().Inode
		value, err := json.Marshal(u)
		if err == nil {
			err = b.s.Meta.PutRecord(ctx, u.record, value)
		}
		if err != nil {
			return err
		}
		dir, err := b.mkdir(ctx, at.dir(), uploadPrefix+u.ID)
		if err == nil { // keep the parts out of the trash, or a restore would bring them back with the object
			err = b.s.FS.Setxattr(ctx, dir.Inode, attr.NoTrash, []byte("1"), 0)
		}
		if err == nil {
			err = b.setUploadPermissions(ctx, &dir, at.old)
		}
		if err != nil && !errors.Is(err, rfs.ErrUnavailable) {
			_ = b.s.end(ctx, u) // if this fails, the upload expires later
		}
		if errors.Is(err, rfs.ErrNotFound) {
			return rfs.ErrStale
		}
		return err
	})
	return u.ID, err
}

// setUploadPermissions makes an upload's new directory world-listable, so that programs walking the tree do not fail
// on it. The parts must have the permissions of the future object. If that replaces the file old, a default ACL gives
// them old's permissions, whichever gateway receives them.
func (b *Bucket) setUploadPermissions(ctx context.Context, dir, old *attr.Attr) error {
	set := attr.SetAttr{Mode: new(dir.Mode&unix.S_ISGID | 0o755)}
	if old != nil && old.IsRegular() {
		value, err := b.s.FS.Getxattr(ctx, old.Inode, attr.ACLAccess)
		if err != nil && !errors.Is(err, rfs.ErrNoAttr) {
			return err
		}
		acl, ok := attr.DecodeACL(value)
		if !ok {
			acl = nil
		}
		kept := b.u.Replacing(old, acl, dir.GID)
		kept.ACL.Chmod(kept.ACL.Mode() | 0o600) // the completion reads the parts as their owner
		if err := b.s.FS.Setxattr(ctx, dir.Inode, attr.ACLDefault, kept.ACL.Encode(), 0); err != nil {
			return err
		}
		set.GID, *set.Mode = &kept.GID, *set.Mode|unix.S_ISGID
	}
	_, err := b.s.FS.Setattr(ctx, dir.Inode, set)
	return err
}

// uploads yields the uploads whose record keys have the prefix, starting at the key from. It skips records in an
// unknown format.
func (s *Store) uploads(ctx context.Context, prefix, from string) iter.Seq2[*Upload, error] {
	return func(yield func(*Upload, error) bool) {
		for r, err := range s.Meta.Records(ctx, prefix, from) {
			if err != nil {
				yield(nil, err)
				return
			}
			u := &Upload{record: string(r.GetKey())}
			_, rest, _ := strings.Cut(u.record[len(uploadRecords):], "/")
			if u.Key, u.ID, _ = strings.Cut(rest, "\x00"); json.Unmarshal(r.GetValue(), u) == nil && u.Version == recordVersion && !yield(u, nil) {
				return
			}
		}
	}
}

// owns reports whether the user may use an upload. Only its owner and root may, because only they can modify its
// directory.
func (b *Bucket) owns(u *Upload) bool { return b.u.ActsAsOwner(&attr.Attr{UID: u.Owner}) }

// Parts is the directory of an upload, as the user of a request sees it.
type Parts struct {
	*Upload
	bucket *Bucket
	dir    *Bucket // the upload's directory, as a bucket whose objects are the parts
}

// Upload finds an upload.
func (b *Bucket) Upload(ctx context.Context, key, id string) (*Parts, error) {
	u, err := b.record(ctx, key, id)
	if err != nil {
		return nil, err
	}
	dir, err := b.s.directoryOf(ctx, u)
	if isMissing(err) || b.s.hasExpired(ctx, u) {
		return nil, s3err.GetNoSuchUploadErr(id)
	}
	return &Parts{u, b, &Bucket{s: b.s, u: b.u, name: uploadPrefix + id, top: dir}}, err
}

func (b *Bucket) record(ctx context.Context, key, id string) (*Upload, error) {
	if err := b.MayEnter(ctx); err != nil {
		return nil, err
	}
	for u, err := range b.s.uploads(ctx, b.uploadKey(key)+"\x00"+id, "") {
		switch {
		case err != nil:
			return nil, err
		case u.ID == id && u.Key == key && b.owns(u):
			return u, nil
		case u.ID == id && u.Key == key:
			return nil, rfs.ErrAccess
		}
	}
	return nil, s3err.GetNoSuchUploadErr(id)
}

// directoryOf returns the directory of an upload. It ignores a directory of that name that belongs to another user.
func (s *Store) directoryOf(ctx context.Context, u *Upload) (attr.Attr, error) {
	dir, err := s.FS.Lookup(ctx, u.Holder, uploadPrefix+u.ID)
	if err == nil && (!dir.IsDir() || dir.UID != u.Owner) {
		err = rfs.ErrNotFound
	}
	return dir, err
}

func (s *Store) hasExpired(ctx context.Context, u *Upload) bool {
	return expiry.IsOver(ctx, s.Meta, u.Expires)
}

// hasVanished reports whether a program has removed the directory of an upload. Its record stays until it expires.
func (s *Store) hasVanished(ctx context.Context, u *Upload) bool {
	_, err := s.directoryOf(ctx, u)
	return isMissing(err)
}

// Abort removes an upload with its parts.
func (b *Bucket) Abort(ctx context.Context, key, id string) error {
	u, err := b.record(ctx, key, id)
	if err == nil {
		err = b.s.end(ctx, u)
	}
	if err != nil {
		return err
	}
	if w, err := b.walk(ctx, key); err == nil {
		b.prune(ctx, w)
	}
	return nil
}

// end removes the parts of an upload, their directory, and then the record. Several gateways may do that at once.
func (s *Store) end(ctx context.Context, u *Upload) (err error) {
	for range maxTries { // parts may still arrive
		if err = s.removeParts(ctx, u); !errors.Is(err, rfs.ErrNotEmpty) {
			break
		}
	}
	// If the directory is still not empty, its owner has put subdirectories there, and it is left alone.
	if err == nil || isMissing(err) || errors.Is(err, rfs.ErrNotEmpty) {
		err = s.Meta.PutRecord(ctx, u.record, nil)
	}
	if errors.Is(err, rfs.ErrNotFound) {
		return nil
	}
	return err
}

func (s *Store) removeParts(ctx context.Context, u *Upload) error {
	dir, err := s.directoryOf(ctx, u)
	var names []string
	if err == nil {
		err = s.each(ctx, dir.Inode, false, func(e *attr.DirEntry) bool {
			if e.Type != attr.TypeDir {
				names = append(names, e.Name)
			}
			return true
		})
	}
	for _, name := range names {
		if _, err := s.FS.Unlink(ctx, dir.Inode, name); err != nil && !isMissing(err) {
			return err
		}
	}
	if err == nil {
		_, err = s.FS.Rmdir(session.WithChecked(ctx, session.Checked{Inode: dir.Inode}), u.Holder, uploadPrefix+u.ID)
	}
	if err != nil {
		return err
	}
	return s.FS.SyncDir(ctx, u.Holder)
}

func (s *Store) endUploads(ctx context.Context, prefix string, due func(*Upload) bool) (failed error) {
	for u, err := range s.uploads(ctx, prefix, "") {
		if err == nil && due(u) {
			err = s.end(ctx, u)
		}
		if failed = errors.Join(failed, err); errors.Is(err, rfs.ErrUnavailable) {
			break
		}
	}
	return failed
}

// Sweep removes expired uploads, and evicts unused directories from the cache of sorted names.
func (s *Store) Sweep(ctx context.Context) error {
	s.sorted.trim(new(sortedDir), 0)
	return s.endUploads(ctx, uploadRecords, func(u *Upload) bool { return s.hasExpired(ctx, u) })
}

// An UploadPage is a Page of uploads.
type UploadPage struct {
	Uploads      []*Upload
	Prefixes     []string
	Next, NextID string
}

// Uploads lists the user's uploads, or everybody's for root. If afterID is set, the page starts after that upload of
// the key q.After.
func (b *Bucket) Uploads(ctx context.Context, q Query, afterID string) (p UploadPage, _ error) {
	if err := b.may(ctx, &b.top, permit.Search); err != nil || q.Most == 0 {
		return p, err
	}
	at, from := q.bound(), b.uploadKey(q.After)+"\x01"
	if afterID != "" {
		from = b.uploadKey(q.After) + "\x00" + afterID + "\x00"
	}
	var last, lastID string
	for u, err := range b.s.uploads(ctx, b.uploadKey(q.Prefix), from) {
		if err != nil {
			return p, err
		}
		switch prefix := q.commonPrefix(u.Key); {
		case !b.owns(u) || at.group && strings.HasPrefix(u.Key, at.key) || b.s.hasExpired(ctx, u) ||
			b.s.hasVanished(ctx, u):
		case len(p.Uploads)+len(p.Prefixes) == q.Most:
			p.Next, p.NextID = last, lastID
			return p, nil
		case prefix != "":
			p.Prefixes, at, last, lastID = append(p.Prefixes, prefix), bound{prefix, true}, prefix, ""
		default:
			p.Uploads, last, lastID = append(p.Uploads, u), u.Key, u.ID
		}
	}
	return p, nil
}
