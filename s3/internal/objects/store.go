package objects

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/versity/versitygw/s3err"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/tree/paging"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// A Store presents the files of a cluster as buckets. It is safe for concurrent use.
type Store struct {
	FS   *resume.FS
	Meta *session.Client // with a member's key
	// Root is the path of the directory whose subdirectories are the buckets.
	Root string
	// UploadTime is how long an unfinished upload is kept.
	UploadTime time.Duration

	sorted   sortedNames
	md5s     md5s
	discards atomic.Int32 // the number of unpublished files that are being closed
}

// A User is the POSIX identity with whose permissions a request runs.
type User struct {
	permit.Caller
	Umask uint32
	// Space, if not 0, is the directory of the only bucket that the user may use.
	Space rfs.InodeID
}

// A Bucket is a directory, as a user sees it during one request.
type Bucket struct {
	// Job is the job whose space the bucket is, if any.
	Job string

	s    *Store
	u    *User
	name string
	top  attr.Attr
}

const (
	// JobPrefix is the name prefix of the buckets for job spaces.
	JobPrefix = "job-"
	jobsDir   = "jobs"
	// maxKey is the longest key that S3 allows, in bytes.
	maxKey = 1024
	// maxTries limits the attempts of a request that keeps losing races against other clients.
	maxTries = 32
)

var (
	errNoSuchKey = s3err.GetAPIError(s3err.ErrNoSuchKey)
	errBadKey    = s3err.APIError{Code: "InvalidArgument", HTTPStatusCode: http.StatusBadRequest,
		Description: `The key is no path of a file: it begins with "/", or has "//", a NUL byte, or a part that is "." or "..". Choose another key.`}
	errLongPart = s3err.APIError{Code: "KeyTooLongError", HTTPStatusCode: http.StatusBadRequest,
		Description: "A part of the key between slashes has more than 255 bytes, which no file name may have. Choose a shorter one."}
	errReserved = s3err.APIError{Code: "InvalidArgument", HTTPStatusCode: http.StatusBadRequest,
		Description: `Names that begin with "` + uploadPrefix + `" are for unfinished uploads. Choose another key.`}
	errParentIsFile = s3err.APIError{Code: "ObjectParentIsFile", HTTPStatusCode: http.StatusConflict,
		Description: `The key needs a directory where there is a file or a symbolic link: "a/b" cannot stand beside "a". Delete that, or choose another key.`}
	errIsDirectory = s3err.APIError{Code: "ExistingObjectIsDirectory", HTTPStatusCode: http.StatusConflict,
		Description: `The key is the name of a directory that has files, uploads or snapshots, or that you may not list and remove: "a" cannot stand beside "a/b". Delete the keys below it, or choose another key.`}
)

// Bucket finds a bucket.
func (s *Store) Bucket(ctx context.Context, u *User, name string) (*Bucket, error) {
	b, parent := &Bucket{s: s, u: u, name: name}, s.Root
	if job, ok := strings.CutPrefix(name, JobPrefix); ok {
		b.Job, parent, name = job, jobsDir, job
	}
	if !isBucketName(name) {
		return nil, s3err.GetBucketErr(s3err.ErrInvalidBucketName, b.name)
	}
	if u.Space != 0 && b.Job == "" {
		return nil, rfs.ErrAccess
	}
	var err error
	switch b.top, err = s.directory(ctx, u, parent+"/"+name); {
	case isMissing(err):
		return nil, s3err.GetBucketErr(s3err.ErrNoSuchBucket, b.name)
	case err != nil:
		return nil, err
	case u.Space != 0 && u.Space != b.top.Inode:
		return nil, rfs.ErrAccess
	}
	return b, nil
}

func isBucketName(name string) bool {
	return name != "" && name[0] != '.' && len(name) <= rfs.MaxName && !strings.ContainsAny(name, "/\x00")
}

// isMissing reports whether an error says that a path leads to nothing.
func isMissing(err error) bool {
	return errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrNotDir) || errors.Is(err, rfs.ErrStale)
}

// directory returns the directory at a path from the root of the file system.
func (s *Store) directory(ctx context.Context, u *User, path string) (attr.Attr, error) {
	at, err := s.FS.Getattr(ctx, rfs.RootInode)
	for name := range strings.SplitSeq(path, "/") {
		if name == "" || err != nil {
			continue
		}
		if at, err = s.lookup(ctx, u, &at, name); err == nil && !at.IsDir() {
			err = rfs.ErrNotDir
		}
	}
	return at, err
}

// CheckRoot returns an error unless Root is a directory.
func (s *Store) CheckRoot(ctx context.Context) error {
	_, err := s.directory(ctx, superuser, s.Root)
	if isMissing(err) {
		return fmt.Errorf("the cluster has no directory %s for the buckets: make it, and name it without the mount point: %w", s.Root, rfs.ErrNotFound)
	}
	return err
}

var superuser = &User{Caller: *permit.FromPB(nil)}

func (s *Store) lookup(ctx context.Context, u *User, dir *attr.Attr, name string) (attr.Attr, error) {
	if err := u.May(ctx, s.FS, dir, permit.Search); err != nil {
		return attr.Attr{}, err
	}
	a, err := s.FS.Lookup(ctx, dir.Inode, name)
	if err != nil {
		return a, err
	}
	if a, err = s.withPermissions(ctx, a); errors.Is(err, rfs.ErrStale) { // it has just been removed
		err = rfs.ErrNotFound
	}
	return a, err
}

// withPermissions refreshes the owner and mode in attributes from a lookup or a listing. A client that holds a
// directory's delegation reports chmod and chown lazily, and only Getattr waits for that.
func (s *Store) withPermissions(ctx context.Context, a attr.Attr) (attr.Attr, error) {
	if a.IsDir() && a.Writers {
		return s.FS.Getattr(ctx, a.Inode)
	}
	return a, nil
}

// listable returns the attributes of a directory in a listing, or rfs.ErrAccess unless the user may list it.
func (b *Bucket) listable(ctx context.Context, e *attr.DirEntry) (*attr.Attr, error) {
	dir, err := b.s.withPermissions(ctx, *e.Attr)
	if err != nil {
		return nil, err
	}
	return &dir, b.may(ctx, &dir, permit.Read, permit.Search)
}

// Owner returns the user who owns the bucket's directory.
func (b *Bucket) Owner() uint32 { return b.top.UID }

// may returns rfs.ErrAccess unless the user has all the given permissions.
func (b *Bucket) may(ctx context.Context, a *attr.Attr, each ...uint32) error {
	for _, want := range each {
		if err := b.u.May(ctx, b.s.FS, a, want); err != nil {
			return err
		}
	}
	return nil
}

// mayRemove checks what Linux checks before it removes a name.
func (b *Bucket) mayRemove(ctx context.Context, dir, a *attr.Attr) error {
	if !b.u.PassesSticky(dir, a) {
		return rfs.ErrAccess
	}
	return b.may(ctx, dir, permit.Write|permit.Search)
}

// checkKey rejects keys that are not valid relative paths. A trailing slash is allowed.
func checkKey(key string) error {
	for name := range strings.SplitSeq(strings.TrimSuffix(key, "/"), "/") {
		switch {
		case name == "" || name == "." || name == ".." || strings.ContainsRune(name, 0):
			return errBadKey
		case len(name) > rfs.MaxName:
			return errLongPart
		case strings.HasPrefix(name, uploadPrefix):
			return errReserved
		}
	}
	return nil
}

// isPath reports whether checkKey accepts the key.
func isPath(key string) bool { return checkKey(key) == nil }

// A keyPath is a key that has been resolved as far as its directories exist.
type keyPath struct {
	dirs []attr.Attr // the existing directories, starting with the bucket's
	key  string
	rest string // the part of key below the last of dirs
}

func (w *keyPath) dir() *attr.Attr { return &w.dirs[len(w.dirs)-1] }

// dirsExist reports whether all directories of the key exist.
func (w *keyPath) dirsExist() bool { return !strings.Contains(w.rest, "/") }

// walk resolves the directories of a key. It fails with rfs.ErrNotDir if a component is not a directory.
func (b *Bucket) walk(ctx context.Context, key string) (keyPath, error) {
	w := keyPath{dirs: append(make([]attr.Attr, 0, 1+strings.Count(key, "/")), b.top), key: key, rest: key}
	for !w.dirsExist() {
		name, rest, _ := strings.Cut(w.rest, "/")
		next, err := b.s.lookup(ctx, b.u, w.dir(), name)
		switch {
		case errors.Is(err, rfs.ErrNotFound):
			return w, nil
		case err != nil:
			return w, err
		case !next.IsDir():
			return w, rfs.ErrNotDir
		}
		w.dirs, w.rest = append(w.dirs, next), rest
	}
	return w, nil
}

// up goes back one level. It returns the path that names w's last directory, and that directory's attributes.
func (w *keyPath) up() (keyPath, attr.Attr) {
	path := strings.TrimSuffix(w.key[:len(w.key)-len(w.rest)], "/")
	return keyPath{dirs: slices.Clip(w.dirs[:len(w.dirs)-1]), key: path, rest: path[strings.LastIndexByte(path, '/')+1:]}, *w.dir()
}

// retryStale repeats try, up to maxTries times, while it fails with rfs.ErrStale because of another client's
// concurrent change.
func (b *Bucket) retryStale(ctx context.Context, try func() error) (err error) {
	for range maxTries {
		if err = try(); !errors.Is(err, rfs.ErrStale) {
			return err
		}
		top, failed := b.s.FS.Getattr(ctx, b.top.Inode)
		if errors.Is(failed, rfs.ErrStale) || failed == nil && top.Nlink == 0 {
			return b.gone()
		} else if failed != nil {
			return failed
		}
		b.top = top
	}
	return err
}

// gone returns the error for a directory that was removed during a request.
func (b *Bucket) gone() error {
	if id, ok := strings.CutPrefix(b.name, uploadPrefix); ok {
		return s3err.GetNoSuchUploadErr(id)
	}
	return s3err.GetBucketErr(s3err.ErrNoSuchBucket, b.name)
}

// each calls f with the entries of a directory, in no order, until it returns false.
func (s *Store) each(ctx context.Context, dir rfs.InodeID, plus bool, f func(e *attr.DirEntry) bool) error {
	for e, err := range paging.Dir(ctx, s.FS.ReadDir, dir, plus).All() {
		if err != nil || !f(&e) {
			return err
		}
	}
	return nil
}
