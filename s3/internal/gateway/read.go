package gateway

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	vgw "github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"

	"rfs/s3/internal/objects"
)

// An excerpt is the bytes of an object that a request asks for.
type excerpt struct {
	off, n   int64
	ranged   bool
	parts    *int32           // the object's number of parts, if the request asks for a part
	checksum objects.Checksum // the checksum of this range, if known
}

// excerpt checks the conditions of a GET or HEAD, and returns which bytes it wants.
func (r *request) excerpt(o *objects.Object, byteRange *string, part *int32) (x excerpt, err error) {
	if err := r.checkRead(o); err != nil {
		return x, err
	}
	if !r.wantsRange(o) {
		byteRange = nil
	}
	if part == nil {
		if x.off, x.n, x.ranged, err = vgw.ParseObjectRange(o.Size, aws.ToString(byteRange)); x.n == o.Size {
			x.checksum = o.Checksum
		}
		if err != nil { // this tells a client that resumes a download that it already has all the bytes
			r.http.Response.Header.Set("Content-Range", fmt.Sprint("bytes */", o.Size))
		}
		return x, err
	}
	spans := o.Spans()
	if spans == nil {
		spans = []objects.Span{{Size: o.Size, Checksum: o.Checksum}}
	} else {
		x.parts = new(int32(len(spans)))
	}
	if int(*part) > len(spans) {
		return x, s3err.GetInvalidPartNumberRangeErr(int32(len(spans)), *part)
	}
	span := spans[*part-1]
	x.off, x.n, x.checksum, x.ranged = span.Offset, span.Size, span.Checksum, span.Size > 0
	return x, nil
}

// headersOf returns the answer to a GET or HEAD, without its body.
func headersOf(o *objects.Object, x excerpt, mode types.ChecksumMode) *s3.GetObjectOutput {
	header := func(name string) *string { return vgw.GetPtrFromString(o.Meta.Header(name)) }
	out := &s3.GetObjectOutput{
		AcceptRanges: new("bytes"), ContentLength: &x.n, ETag: quoted(o.ETag), LastModified: new(o.Modified.UTC()), Metadata: o.Meta.User(), PartsCount: x.parts,
		CacheControl: header("cache-control"), ContentDisposition: header("content-disposition"), ContentEncoding: header("content-encoding"),
		ContentLanguage: header("content-language"), ContentType: new(cmp.Or(o.Meta.Header("content-type"), defaultType)), ExpiresString: header("expires"),
	}
	if header("tags") != nil {
		out.TagCount = new(int32(len(o.Meta.Tags())))
	}
	if x.ranged {
		out.ContentRange = new(fmt.Sprintf("bytes %d-%d/%d", x.off, x.off+x.n-1, o.Size))
	}
	if mode == types.ChecksumModeEnabled && putChecksum(out, x.checksum) != "" {
		out.ChecksumType = checksumType(o.Checksum)
	}
	return out
}

func (*backend) HeadObject(ctx context.Context, in *s3.HeadObjectInput) (out *s3.HeadObjectOutput, err error) {
	err = inBucket(ctx, *in.Bucket, func(r *request) error {
		o, err := r.bucket.Stat(r, strings.Clone(*in.Key))
		if err != nil {
			return err
		}
		x, err := r.excerpt(o, in.Range, in.PartNumber)
		if err != nil {
			return err
		}
		h := headersOf(o, x, in.ChecksumMode)
		out = &s3.HeadObjectOutput{
			AcceptRanges: h.AcceptRanges, ContentLength: h.ContentLength, ETag: h.ETag, LastModified: h.LastModified, Metadata: h.Metadata, PartsCount: h.PartsCount,
			CacheControl: h.CacheControl, ContentDisposition: h.ContentDisposition, ContentEncoding: h.ContentEncoding, ContentLanguage: h.ContentLanguage,
			ContentType: h.ContentType, ExpiresString: h.ExpiresString, TagCount: h.TagCount, ContentRange: h.ContentRange,
		}
		if out.ChecksumType = h.ChecksumType; h.ChecksumType != "" {
			putChecksum(out, x.checksum)
		}
		return nil
	})
	return out, err
}

// GetObject reads the first bytes before it responds, so that most errors can still get a proper error response. A
// later error closes the connection.
func (*backend) GetObject(ctx context.Context, in *s3.GetObjectInput) (out *s3.GetObjectOutput, err error) {
	err = inBucket(ctx, *in.Bucket, func(r *request) error {
		if err := r.openSource(r.bucket, *in.Key); err != nil {
			return err
		}
		x, err := r.excerpt(r.source.Object, in.Range, in.PartNumber)
		if err != nil {
			return err
		}
		body := &download{request: r, off: x.off, left: x.n}
		if err := body.fill(); err != nil {
			return err
		}
		out = headersOf(r.source.Object, x, in.ChecksumMode)
		out.Body = io.NopCloser(body)
		return nil
	})
	return out, err
}

// openSource opens the object that the request reads.
func (r *request) openSource(b *objects.Bucket, key string) (err error) {
	if _, err = r.memory(); err == nil {
		r.source, err = b.Open(r, strings.Clone(key))
	}
	return err
}

// A download is the body of an answer.
type download struct {
	*request
	off, left int64  // the offset and length of the range that is still to be read
	ready     []byte // read and not sent
}

func (d *download) fill() error {
	d.ready = d.buffer[:min(bufferSize, d.left)]
	off := d.off
	d.off, d.left = d.off+int64(len(d.ready)), d.left-int64(len(d.ready))
	err := d.source.ReadAt(&d.Context, d.ready, off, d.left == 0)
	if err == nil {
		d.g.usage.moved(d.request, "read", len(d.ready))
	}
	return err
}

// next refills d.ready if it is empty, and renews the write deadline.
func (d *download) next() error {
	if len(d.ready) > 0 {
		return nil
	} else if d.left == 0 {
		return io.EOF
	}
	if err := d.fill(); err != nil {
		d.ready, d.status = nil, "Aborted"
		d.g.Log.Warn("a download has ended early", "key", d.source.Key, "err", err)
		return fmt.Errorf("%v", err) //nolint:errorlint // a wrapped io.EOF would look like success
	}
	return d.http.Conn().SetWriteDeadline(time.Now().Add(d.g.Stall))
}

func (d *download) Read(p []byte) (int, error) {
	if err := d.next(); err != nil {
		return 0, err
	}
	n := copy(p, d.ready)
	d.ready, d.bytes = d.ready[n:], d.bytes+int64(n)
	return n, nil
}

// WriteTo implements io.WriterTo, which avoids the copy that Read makes.
func (d *download) WriteTo(w io.Writer) (int64, error) {
	for {
		err := d.next()
		if err == nil {
			var n int
			n, err = w.Write(d.ready)
			d.ready, d.bytes = nil, d.bytes+int64(n)
		} else if errors.Is(err, io.EOF) {
			return d.bytes, nil
		}
		if err != nil {
			return d.bytes, err
		}
	}
}

func (*backend) GetObjectAttributes(ctx context.Context, in *s3.GetObjectAttributesInput) (out s3response.GetObjectAttributesResponse, err error) {
	err = inBucket(ctx, *in.Bucket, func(r *request) error {
		o, err := r.bucket.Stat(r, strings.Clone(*in.Key))
		if err == nil {
			err = r.checkRead(o)
		}
		if err != nil {
			return err
		}
		out = s3response.GetObjectAttributesResponse{ETag: &o.ETag, ObjectSize: &o.Size, StorageClass: types.StorageClassStandard, LastModified: new(o.Modified.UTC())}
		if sum := new(types.Checksum); o.Checksum.Value != "" {
			out.Checksum, sum.ChecksumType = sum, putChecksum(sum, o.Checksum)
		}
		if spans := o.Spans(); spans != nil {
			after, _ := strconv.Atoi(aws.ToString(in.PartNumberMarker))
			out.ObjectParts, r.partsCount = partsPage(spans, min(max(after, 0), len(spans)), int(aws.ToInt32(in.MaxParts))), len(spans)
		}
		return nil
	})
	return out, err
}

func partsPage(spans []objects.Span, after, most int) *s3response.ObjectParts {
	end := min(after+most, len(spans))
	page := &s3response.ObjectParts{PartNumberMarker: after, NextPartNumberMarker: end, MaxParts: most, IsTruncated: end < len(spans)}
	for i := after; i < end; i++ {
		part := types.ObjectPart{PartNumber: new(int32(i + 1)), Size: &spans[i].Size}
		putChecksum(&part, spans[i].Checksum)
		page.Parts = append(page.Parts, part)
	}
	return page
}

// addPartsCount adds the number of parts to the answer to GetObjectAttributes. versitygw has no field for it.
func (r *request) addPartsCount() {
	const parts = "<ObjectParts>"
	if answer := &r.http.Response; r.partsCount > 0 {
		answer.SetBody(bytes.Replace(answer.Body(), []byte(parts), fmt.Appendf(nil, "%s<PartsCount>%d</PartsCount>", parts, r.partsCount), 1))
		answer.Header.SetContentLength(len(answer.Body()))
	}
}

func (*backend) GetObjectTagging(ctx context.Context, bucket, key, _ string) (tags map[string]string, err error) {
	err = inBucket(ctx, bucket, func(r *request) error {
		o, err := r.bucket.Stat(r, strings.Clone(key))
		if err == nil {
			tags = o.Meta.Tags()
		}
		return err
	})
	return tags, err
}
