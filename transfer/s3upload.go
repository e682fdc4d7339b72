package transfer

import (
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"hash"
	"io"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/minio/minio-go/v7"

	"rfs"
	"rfs/transfer/internal/plan"
)

const (
	// partSize is the size of the parts of an upload, unless it would have more than maxParts, which is S3's limit.
	partSize = 16 << 20
	maxParts = 10_000
	// abortTime is how long an interrupted upload waits for the server to drop its parts.
	abortTime = 20 * time.Second
)

// uploadName stores a directory or a symbolic link.
func (c *stageCopy) uploadName(ctx context.Context, s *plan.Step) (e Entry, err error) {
	if err := s.ReadLink(ctx); err != nil {
		return e, err
	}
	e = newEntry(s.Dst(), &s.Want)
	e.Mode, e.Target, e.RawTarget = octal(s.From.ModeWithoutACL(ctx, s.Src(), s.Want.Mode)), s.Link, raw(s.Link)
	if e.Path == "." && (c.up.prefix == "" || len(c.plan.Steps) > 1) { // the keys below the top directory imply it
		return e, nil
	}
	stored := e
	stored.Size = int64(len(e.Target))
	_, err = c.up.upload(ctx, strings.NewReader(e.Target), &stored, func(int64) {})
	return e, err
}

// key returns the key of an entry's object.
func (b *bucket) key(e *Entry) string {
	switch {
	case e.Path == ".":
		return b.prefix
	case e.Type == "dir":
		return b.prefix + e.Path + "/"
	}
	return b.prefix + e.Path
}

// metadata returns the user metadata for an entry's object.
func metadata(e *Entry) map[string]string {
	m := map[string]string{metaMtime: fmt.Sprintf("%d.%09d", e.Mtime.Unix(), e.Mtime.Nanosecond()), metaMode: e.Mode, metaSum: e.SHA256}
	switch {
	case e.Type == "link":
		m[metaMode] = strconv.Itoa(syscall.S_IFLNK | 0o777)
	case !strings.HasPrefix(e.Mode, "0"): // s3fs would read it as decimal
		m[metaMode] = "0" + e.Mode
	}
	return m
}

// has reports whether an earlier upload of this entry is there.
func (b *bucket) has(ctx context.Context, e *Entry) bool {
	i, err := b.client.StatObject(ctx, b.name, b.key(e), minio.StatObjectOptions{})
	for name, want := range metadata(e) {
		if i.UserMetadata[name] != want {
			return false
		}
	}
	return err == nil && i.Size == e.Size
}

// upload stores a file unless the bucket already has it, and sets the entry's sum. It reads the file twice, because
// the sum is sent before the content. The server checks the MD5 of each part.
func (b *bucket) upload(ctx context.Context, in io.ReaderAt, e *Entry, moved func(int64)) (r Result, err error) {
	if e.Raw != nil {
		return r, fmt.Errorf("S3 takes only names in UTF-8: rename it, or pack it with tar: %w", rfs.ErrInvalid)
	}
	if e.SHA256, err = sumOf(ctx, in, e.Size); err != nil {
		return r, err
	}
	if b.has(ctx, e) {
		moved(e.Size)
		return Result{Same: 1}, nil
	}
	u := upload{bucket: b, in: in, entry: e, sent: sha256.New(), moved: moved,
		// All servers check MD5; not all understand payload that is signed in chunks.
		options: minio.PutObjectOptions{ContentType: "application/octet-stream", UserMetadata: metadata(e), DisableContentSha256: true}}
	if e.Size > partSize {
		return r, u.inParts(ctx)
	}
	body, sum, err := u.part(ctx, 0, e.Size)
	if err != nil {
		return r, err
	}
	if _, err = b.client.PutObject(ctx, b.name, b.key(e), body, e.Size, sum, "", u.options); err == nil {
		moved(e.Size)
	}
	return r, err
}

// An upload is a file on its way to S3.
type upload struct {
	*bucket
	in      io.ReaderAt
	entry   *Entry
	options minio.PutObjectOptions
	sent    hash.Hash // SHA-256 of the parts so far
	moved   func(int64)
}

// part returns the next n bytes and their MD5. For the last part it fails unless all parts together have the entry's
// sum.
func (u *upload) part(ctx context.Context, off, n int64) (body io.Reader, sum string, err error) {
	h := md5.New()
	if _, err := io.Copy(io.MultiWriter(h, u.sent), &reader{ctx, io.NewSectionReader(u.in, off, n)}); err != nil {
		return nil, "", err
	}
	if off+n == u.entry.Size && fmt.Sprintf("%x", u.sent.Sum(nil)) != u.entry.SHA256 {
		return nil, "", fmt.Errorf("it was changed while it was copied: %w", ErrMismatch)
	}
	return io.NewSectionReader(u.in, off, n), base64.StdEncoding.EncodeToString(h.Sum(nil)), nil
}

// A reader is an io.Reader that fails once its context has ended.
type reader struct {
	ctx context.Context
	r   io.Reader
}

func (r *reader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.r.Read(p)
}

// inParts makes a multipart upload, and aborts it after a failure. The library's multipart upload would send the
// abort with the cancelled context, so that the parts would stay on the server and cost money.
func (u *upload) inParts(ctx context.Context) (err error) {
	late, cancel := context.WithCancel(context.WithoutCancel(ctx)) // ends abortTime after ctx
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(abortTime, cancel) })()
	key, size := u.key(u.entry), u.entry.Size
	id, err := u.client.NewMultipartUpload(late, u.name, key, u.options)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, u.client.AbortMultipartUpload(late, u.name, key, id))
		}
	}()
	var parts []minio.CompletePart
	for off, step := int64(0), max(partSize, size/maxParts+1); off < size; off += step {
		n := min(step, size-off)
		body, sum, err := u.part(ctx, off, n)
		if err != nil {
			return err
		}
		p, err := u.client.PutObjectPart(ctx, u.name, key, id, len(parts)+1, body, n, minio.PutObjectPartOptions{Md5Base64: sum, DisableContentSha256: true})
		if err != nil {
			return err
		}
		parts = append(parts, minio.CompletePart{PartNumber: p.PartNumber, ETag: p.ETag})
		u.moved(n)
	}
	_, err = u.client.CompleteMultipartUpload(ctx, u.name, key, id, parts, minio.PutObjectOptions{})
	return err
}
