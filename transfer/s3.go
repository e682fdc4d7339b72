package transfer

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/go-ini/ini"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"rfs"
	"rfs/internal/base/textfile"
	"rfs/internal/tree/access"
	"rfs/transfer/internal/plan"
)

// A bucket is the side of a staging that is in S3: s3://BUCKET/PREFIX. Uploads store the mode, the mtime and the
// SHA-256 as metadata, and downloads use them. As in s3fs, a directory is an empty object whose key ends in a slash,
// and a symbolic link is an object with the target as its content and the type in its mode.
//
// Credentials and endpoint come from the usual places for S3 tools: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY,
// AWS_SESSION_TOKEN, ~/.aws/credentials with AWS_PROFILE, AWS_REGION, and AWS_ENDPOINT_URL for servers that are not
// Amazon's. Region and endpoint can also be in ~/.aws/config.
type bucket struct {
	client       *minio.Core
	name, prefix string // the prefix is empty or ends in a slash
}

// Metadata of objects. rclone writes the mtime the same way.
const (
	metaMtime = "Mtime" // seconds since 1970, with a fraction
	metaMode  = "Mode"  // see parseMode
	metaSum   = "Sha256"
	metaCtime = "Ctime" // only s3fs writes it, with each change
)

// InS3 reports whether address is an S3 URL rather than a local path.
func InS3(address string) bool { return strings.HasPrefix(address, "s3://") }

// openBucket returns the bucket of an address.
func openBucket(ctx context.Context, address string) (*bucket, error) {
	name, prefix, _ := strings.Cut(strings.TrimPrefix(address, "s3://"), "/")
	if name == "" {
		return nil, fmt.Errorf("%s: want s3://BUCKET/PREFIX: %w", address, rfs.ErrInvalid)
	}
	if prefix = strings.Trim(prefix, "/"); prefix != "" {
		prefix += "/"
	}
	setting, err := awsConfig()
	if err != nil {
		return nil, err
	}
	endpoint, err := url.Parse(cmp.Or(os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), setting("endpoint_url"), "https://s3.amazonaws.com"))
	if err != nil || endpoint.Host == "" {
		return nil, fmt.Errorf("AWS_ENDPOINT_URL or endpoint_url: want an address like https://s3.example.org: %w", errors.Join(err, rfs.ErrInvalid))
	}
	options := minio.Options{
		Creds:  credentials.NewChainCredentials([]credentials.Provider{&credentials.EnvAWS{}, &credentials.FileAWSCredentials{}}),
		Secure: endpoint.Scheme != "http",
		Region: cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"), setting("region")),
	}
	c, err := minio.NewCore(endpoint.Host, &options)
	if err != nil {
		return nil, err
	}
	// Probe the bucket to learn its region, which the server names when it refuses a request. The library follows
	// that hint only if no region is set. Ignore other errors, because a key may be allowed to write objects and
	// nothing else.
	_, err = c.BucketExists(ctx, name)
	switch answer := minio.ToErrorResponse(err); {
	case err != nil && answer.StatusCode == 0:
		return nil, fmt.Errorf("%s: %w", address, err)
	case answer.Region != "" && answer.Region != options.Region:
		options.Region = answer.Region
		c, err = minio.NewCore(endpoint.Host, &options)
		return &bucket{c, name, prefix}, err
	}
	return &bucket{c, name, prefix}, nil
}

// awsConfig returns the settings of the profile in ~/.aws/config. They are empty if this user has no such file.
func awsConfig() (setting func(key string) string, err error) {
	home, _ := os.UserHomeDir()
	path := cmp.Or(os.Getenv("AWS_CONFIG_FILE"), filepath.Join(home, ".aws", "config"))
	text, err := readAWSFile(path)
	if err != nil {
		return nil, err
	}
	// The library reads the credentials file without a size limit, so check the file first. Skip a pipe, which can be
	// read only once.
	keys := cmp.Or(os.Getenv("AWS_SHARED_CREDENTIALS_FILE"), filepath.Join(home, ".aws", "credentials"))
	if info, err := os.Stat(keys); err == nil && info.Mode().Type() != fs.ModeNamedPipe {
		if _, err := readAWSFile(keys); err != nil {
			return nil, err
		}
	}
	file, err := ini.Load(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	profile := "default"
	if name := os.Getenv("AWS_PROFILE"); name != "" && name != profile {
		profile = "profile " + name
	}
	return func(key string) string { return file.Section(profile).Key(key).String() }, nil
}

// Size limits for the files in ~/.aws. The parser's time is quadratic in the number of lines.
const (
	maxAWSFile  = 4 << 20
	maxAWSLines = 20_000
)

// readAWSFile returns the text of a file in ~/.aws, which is empty if the file cannot be read.
func readAWSFile(path string) ([]byte, error) {
	text, err := textfile.Read(path, maxAWSFile)
	switch {
	case errors.Is(err, textfile.ErrTooLarge):
		return nil, err
	case bytes.Count(text, []byte("\n")) > maxAWSLines:
		return nil, fmt.Errorf("%s is %w, with more than %d lines: is it the right file?", path, textfile.ErrTooLarge, maxAWSLines)
	}
	return text, nil
}

// newObject returns the facts of an object, or of a directory that its key implies.
func newObject(size int64, mtime time.Time, mode uint32) access.Facts {
	return access.Facts{Mode: mode, UID: uint32(os.Geteuid()), GID: uint32(os.Getegid()), Nlink: 1, Plain: true, Size: size, Mtime: mtime.UnixNano()}
}

// view lists all objects, and shows them to a plan as a tree.
func (b *bucket) view(ctx context.Context) (plan.View, error) {
	dirs := map[string][]*plan.Step{}
	err := b.walk(ctx, func(at string, f access.Facts) {
		dirs[path.Dir(at)] = append(dirs[path.Dir(at)], &plan.Step{Name: path.Base(at), Want: f})
	})
	return func(ctx context.Context, dir *plan.Step) ([]*plan.Step, error) {
		return plan.LookUp(ctx, dir, dirs[dir.Path]), nil
	}, err
}

// walk calls visit for all objects, and for the directories that their keys imply. If there are none, the prefix is the
// key of an object, which is copied alone.
func (b *bucket) walk(ctx context.Context, visit func(path string, f access.Facts)) error {
	empty := true
	dirs := map[string]bool{".": true}
	for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: b.prefix, Recursive: true}) {
		if o.Err != nil {
			return o.Err
		}
		empty = false
		key := strings.TrimPrefix(o.Key, b.prefix)
		if key == "" || strings.HasSuffix(key, "/") {
			if key = path.Clean("./" + key); dirs[key] {
				continue
			}
		}
		if path.Clean(key) != key || !fs.ValidPath(key) {
			return fmt.Errorf("object %q: its key is no path: %w", o.Key, rfs.ErrInvalid)
		}
		for dir := path.Dir(key); !dirs[dir]; dir = path.Dir(dir) {
			dirs[dir] = true
			visit(dir, newObject(0, o.LastModified, syscall.S_IFDIR|0o755))
		}
		// A listing has no metadata, so symbolic links are recognized only when they are opened.
		info := newObject(o.Size, o.LastModified, syscall.S_IFREG|0o644)
		if strings.HasSuffix(o.Key, "/") {
			dirs[key] = true
			if i, err := b.client.StatObject(ctx, b.name, o.Key, minio.StatObjectOptions{}); err == nil {
				o = i
			} else if minio.ToErrorResponse(err).Code != minio.NoSuchKey {
				// Some servers list directories for which no object exists, so NoSuchKey is not an error.
				return fmt.Errorf("object %q: %w", o.Key, err)
			}
			info = describeObject(&o)
		}
		visit(key, info)
	}
	if ctx.Err() != nil || !empty || b.prefix == "" {
		return ctx.Err()
	}
	key := strings.TrimSuffix(b.prefix, "/")
	o, err := b.client.StatObject(ctx, b.name, key, minio.StatObjectOptions{})
	if err != nil {
		return fmt.Errorf("no object there: %w", errors.Join(err, rfs.ErrNotFound))
	}
	b.prefix = strings.TrimSuffix(key, path.Base(key))
	visit(path.Base(key), newObject(o.Size, o.LastModified, syscall.S_IFREG|0o644))
	return nil
}

// describeObject returns what the metadata of an object says.
func describeObject(i *minio.ObjectInfo) access.Facts {
	mode := i.UserMetadata[metaMode]
	// s3fs also stores pipes, sockets and devices, which become empty files here. The mode of a pipe looks like
	// permissions in octal.
	if n, err := strconv.ParseUint(mode, 10, 16); err == nil && isOfS3fs(i) && mode[0] != '0' && plan.Special(uint32(n)) != "" {
		mode = fmt.Sprintf("%04o", n&0o777)
	}
	o := newObject(i.Size, i.LastModified, parseMode(mode, strings.HasSuffix(i.Key, "/")))
	sec, frac, _ := strings.Cut(i.UserMetadata[metaMtime], ".")
	s, err := strconv.ParseInt(sec, 10, 64)
	if ns, nerr := strconv.ParseInt((frac + "000000000")[:9], 10, 64); err == nil && nerr == nil {
		o.Mtime = access.Nano(syscall.Timespec{Sec: s, Nsec: ns})
	}
	return o
}

// isOfS3fs reports whether s3fs has made or changed an object.
func isOfS3fs(i *minio.ObjectInfo) bool { return i.UserMetadata[metaCtime] != "" }

// parseMode returns the st_mode of an object. Programs write it in different ways, which the type bits tell apart:
//
//	0644     rfs       permissions in octal
//	33188    s3fs      st_mode in decimal
//	100644   rclone    st_mode in octal
//
// Files get no set-ID bits, because objects have no owner.
func parseMode(text string, dir bool) uint32 {
	kind, usual, kept := uint64(syscall.S_IFREG), uint64(0o644), uint64(0o777)
	if dir {
		kind, usual, kept = syscall.S_IFDIR, 0o755, 0o7777
	}
	octal, octalErr := strconv.ParseUint(text, 8, 16)
	decimal, _ := strconv.ParseUint(text, 10, 32)
	for _, mode := range []uint64{decimal, octal} {
		if t := mode &^ 0o7777; t == kind || t == syscall.S_IFLNK && !dir {
			return uint32(t | mode&kept)
		}
	}
	if octalErr == nil && octal <= 0o7777 {
		return uint32(kind | octal&kept)
	}
	return uint32(kind | usual)
}

// open opens an object for reading.
func (b *bucket) open(ctx context.Context, path string) (*original, error) {
	i, err := b.client.StatObject(ctx, b.name, b.prefix+path, minio.StatObjectOptions{})
	if err != nil {
		return nil, err
	}
	d := &download{get: func(off int64) (io.ReadCloser, error) {
		var o minio.GetObjectOptions
		err := o.SetMatchETag(i.ETag)
		if err == nil && off > 0 {
			err = o.SetRange(off, 0)
		}
		if err != nil {
			return nil, err
		}
		body, _, _, err := b.client.GetObject(ctx, b.name, b.prefix+path, o)
		return body, err
	}}
	in := &original{ReaderAt: d, Facts: describeObject(&i), close: d.close}
	if !isOfS3fs(&i) { // s3fs leaves a stale sum when it changes an object
		in.sum = i.UserMetadata[metaSum]
	}
	return in, nil
}

// A download reads an object, for a single goroutine. Sequential reads share one GET.
type download struct {
	get  func(off int64) (io.ReadCloser, error) // returns the bytes from off to the end
	body io.ReadCloser                          // the body of the current GET, or nil
	next int64                                  // the offset of body's next byte
}

// ReadAt reads a range that lies within the object. If the connection breaks after delivering some bytes, it resumes
// with a new GET.
func (d *download) ReadAt(p []byte, off int64) (n int, err error) {
	for n < len(p) {
		fresh := d.body == nil || d.next != off+int64(n)
		if fresh {
			d.close()
			d.next = off + int64(n)
			if d.body, err = d.get(d.next); err != nil {
				return n, err
			}
		}
		k, err := io.ReadFull(d.body, p[n:])
		n, d.next = n+k, d.next+int64(k)
		if err != nil {
			d.close()
			if fresh && k == 0 {
				return n, err
			}
		}
	}
	return n, nil
}

func (d *download) close() {
	if d.body != nil {
		d.body.Close()
		d.body = nil
	}
}

// downloadLink makes the symbolic link that an object stands for.
func (c *stageCopy) downloadLink(ctx context.Context, s *plan.Step, in *original, e *Entry) error {
	if in.Size == 0 || in.Size >= syscall.PathMax {
		return fmt.Errorf("its mode says that it is a symbolic link, but it has %d bytes: %w", in.Size, rfs.ErrInvalid)
	}
	target := make([]byte, in.Size)
	if _, err := in.ReadAt(target, 0); err != nil {
		return err
	}
	c.copier.moved(0, in.Size)
	e.Target, e.RawTarget = string(target), raw(string(target))
	link := *s
	link.Want, link.Link = in.Facts, e.Target
	return c.plan.MakeName(ctx, &link)
}
