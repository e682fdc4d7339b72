package objects

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/versity/versitygw/s3err"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/tree/paging"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
)

// A BucketInfo is a line of the list of buckets.
type BucketInfo struct {
	Name    string
	Created time.Time
}

// Buckets returns the buckets that a user may list, sorted by name. Job spaces are included only if they are the
// user's own.
func (s *Store) Buckets(ctx context.Context, u *User) (all []BucketInfo, err error) {
	jobs, err := s.Meta.Jobs(ctx, "")
	if err != nil {
		return nil, err
	}
	for _, j := range jobs {
		if j.State == attr.JobActive && (j.Inode == u.Space || u.Space == 0 && j.UID == u.UID) {
			all = append(all, BucketInfo{JobPrefix + j.Name, j.Created})
		}
	}
	if u.Space == 0 {
		root, err := s.root(ctx, u, permit.Read, permit.Search)
		if err == nil {
			all, err = root.appendBuckets(ctx, all)
		}
		if err != nil && !errors.Is(err, rfs.ErrAccess) {
			return nil, err
		}
	}
	slices.SortFunc(all, func(a, b BucketInfo) int { return cmp.Compare(a.Name, b.Name) })
	return all, nil
}

const (
	// borderTime is how long the list of buckets waits for those in other metadata groups. An election is shorter.
	borderTime = 5 * time.Second
	// bordersAtOnce is how many of them it asks for in parallel.
	bordersAtOnce = 64
)

// appendBuckets appends the directories in b that the user may list. One whose metadata group does not answer counts as
// such, so that it neither stops the list nor seems to be gone. The user can read its name in b anyway.
func (b *Bucket) appendBuckets(ctx context.Context, all []BucketInfo) ([]BucketInfo, error) {
	var borders []attr.DirEntry
	if err := b.s.each(paging.SkipBorders(ctx), b.top.Inode, true, func(e *attr.DirEntry) bool {
		if e.Type != attr.TypeDir || !isBucketName(e.Name) || strings.HasPrefix(e.Name, JobPrefix) {
			return true
		}
		if e.Attr == nil {
			borders = append(borders, *e)
		} else if dir, err := b.listable(ctx, e); err == nil {
			all = append(all, BucketInfo{e.Name, time.Unix(0, dir.Btime)})
		}
		return true
	}); err != nil {
		return all, err
	}
	limited, cancel := context.WithTimeout(ctx, borderTime)
	defer cancel()
	more := make([]BucketInfo, len(borders))
	_ = parallel.For(len(borders), bordersAtOnce, func(i int) error { // each bucket has an outcome of its own
		dir, err := b.s.FS.Getattr(limited, borders[i].Inode)
		if err == nil {
			err = b.may(limited, &dir, permit.Read, permit.Search)
		}
		if !errors.Is(err, rfs.ErrAccess) && !isMissing(err) {
			more[i] = BucketInfo{borders[i].Name, time.Unix(0, dir.Btime)}
		}
		return nil
	})
	return append(all, slices.DeleteFunc(more, func(x BucketInfo) bool { return x.Name == "" })...), ctx.Err()
}

// root returns the directory that holds the buckets, and checks that the user has the given permissions on it.
func (s *Store) root(ctx context.Context, u *User, each ...uint32) (b *Bucket, err error) {
	b = &Bucket{s: s, u: u}
	if b.top, err = s.directory(ctx, u, s.Root); err != nil {
		return nil, err
	}
	return b, b.may(ctx, &b.top, each...)
}

// newBucketName is S3's rule for bucket names. It applies only to CreateBucket: existing directories with other names
// are served, too.
var newBucketName = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$`)

var errNotEmpty = s3err.APIError{Code: "BucketNotEmpty", HTTPStatusCode: http.StatusConflict,
	Description: `The bucket has objects, or what S3 does not list: symbolic links, pipes, devices, snapshots, or copies of ` + uploadPrefix + `* directories. "find" on a mount and "rfs snapshot ls" show them.`}

var errJobBucket = s3err.APIError{Code: "AccessDenied", HTTPStatusCode: http.StatusForbidden,
	Description: `Buckets whose names begin with "` + JobPrefix + `" are the spaces of jobs. "rfs job create" and "rfs job end" make and remove them.`}

// CreateBucket makes a bucket that only its owner can use.
func (s *Store) CreateBucket(ctx context.Context, u *User, name string) (*Bucket, error) {
	if b, err := s.Bucket(ctx, u, name); err == nil {
		return nil, b.exists()
	}
	_, err := netip.ParseAddr(name)
	switch {
	case err == nil || !newBucketName.MatchString(name) || strings.Contains(name, "..") || strings.Contains(name, ".-") || strings.Contains(name, "-."):
		return nil, s3err.GetBucketErr(s3err.ErrInvalidBucketName, name)
	case strings.HasPrefix(name, JobPrefix):
		return nil, errJobBucket
	case u.Space != 0:
		return nil, rfs.ErrAccess
	}
	root, err := s.root(ctx, u, permit.Write|permit.Search)
	if err != nil {
		return nil, err
	}
	b := &Bucket{s: s, u: u, name: name}
	if b.top, err = root.mkdir(ctx, &root.top, name); errors.Is(err, rfs.ErrExist) {
		if b, err = s.Bucket(ctx, u, name); err != nil { // a file has the name
			return nil, s3err.GetBucketErr(s3err.ErrBucketAlreadyExists, name)
		}
		return nil, b.exists()
	}
	return b, err
}

// exists returns the error for creating a bucket that already exists. Clients often try that before an upload, and
// continue only if told that they own the bucket. So every user who may enter it gets that answer.
func (b *Bucket) exists() error {
	if b.may(context.Background(), &b.top, permit.Search) == nil {
		return s3err.GetBucketErr(s3err.ErrBucketAlreadyOwnedByYou, b.name)
	}
	return s3err.GetBucketErr(s3err.ErrBucketAlreadyExists, b.name)
}

// mkdir makes a durable directory that only the user can enter.
func (b *Bucket) mkdir(ctx context.Context, in *attr.Attr, name string) (attr.Attr, error) {
	a, err := b.s.FS.Mknod(ctx, in.Inode, name, attr.MknodSpec{Mode: attr.TypeDir | 0o700, UID: b.u.UID, GID: b.u.GID})
	if err != nil {
		return a, err
	}
	return a, b.s.FS.SyncDir(ctx, in.Inode)
}

// MayEnter returns rfs.ErrAccess unless the user may look names up in the bucket.
func (b *Bucket) MayEnter(ctx context.Context) error { return b.may(ctx, &b.top, permit.Search) }

// Remove removes a bucket and its unfinished uploads. The bucket may still contain directories without files, which
// remain when a job's files are deleted.
func (b *Bucket) Remove(ctx context.Context) error {
	if b.Job != "" {
		return errJobBucket
	}
	root, err := b.s.root(ctx, b.u)
	if err != nil {
		return err
	}
	tree, err := b.appendBare(ctx, nil, &root.top, &attr.DirEntry{Name: b.name, Attr: &b.top}, func(name string, dir *attr.Attr) error {
		if strings.HasPrefix(name, uploadPrefix) {
			return errPassOver
		}
		x, err := b.s.xattrs(ctx, dir)
		if x[etagName] != nil && dir.Inode != b.top.Inode { // the directory was created by a PUT, and is an object
			return rfs.ErrNotEmpty
		}
		return err
	})
	if err == nil {
		err = b.s.endUploads(ctx, b.uploadKey(""), func(*Upload) bool { return true })
	}
	if err == nil {
		err = b.s.removeBare(ctx, tree)
	}
	switch {
	case errors.Is(err, rfs.ErrNotEmpty):
		return errNotEmpty
	case isMissing(err):
		return b.gone()
	case err != nil:
		return err
	}
	return b.s.FS.SyncDir(ctx, root.top.Inode)
}
