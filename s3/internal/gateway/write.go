package gateway

import (
	"context"
	"encoding/base64"
	"encoding/hex"
	"encoding/xml"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/s3api/middlewares"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"

	"rfs/s3/internal/objects"
)

// body returns the bytes of a new object or part.
func (r *request) body(from io.Reader, size int64, sum objects.Checksum) (objects.Body, error) {
	buffer, err := r.memory()
	b := objects.Body{Reader: from, Size: size, Checksum: sum, Buffer: buffer, Blame: blame}
	// An error can be ignored here, because the read then fails, too.
	b.Await = func() { _ = r.http.Conn().SetReadDeadline(time.Now().Add(r.g.Stall)) }
	b.Got = func(n int) { r.g.usage.moved(r, "write", n) }
	if header := r.http.Request.Header.Peek("Content-Md5"); r.http.IsPut() && header != nil { // versitygw checks it
		md5, _ := base64.StdEncoding.DecodeString(string(header))
		b.MD5 = hex.EncodeToString(md5)
	}
	return b, err
}

// stored records that the request's body was read completely and stored.
func (r *request) stored(o *objects.Object) { r.bytes, r.drained = o.Size, true }

// target returns where a request writes.
func (r *request) target(key string, m objects.Meta) objects.Target {
	return objects.Target{Key: strings.Clone(key), Meta: m, If: r.conditions("").forWrite()}
}

func (*backend) PutObject(ctx context.Context, in s3response.PutObjectInput) (out s3response.PutObjectOutput, err error) {
	err = inBucket(ctx, *in.Bucket, func(r *request) error {
		form, _ := r.http.UserValue(string(utils.ContextKeyObjectPostResult)).(middlewares.PostObjectResult)
		for name, value := range form.Fields {
			if name == "acl" {
				name = "x-amz-acl"
			}
			if no := refusedHeader(name, value); no != nil {
				return no
			} else if name == "key" && strings.Contains(value, "${filename}") { // versitygw drops the file's name
				return notImplemented("${filename} in the key of a form")
			}
		}
		m, err := metaOf(headers{in.CacheControl, in.ContentDisposition, in.ContentEncoding, in.ContentLanguage, in.ContentType, in.Expires}, in.Metadata, in.Tagging)
		if err != nil {
			return err
		}
		body, err := r.body(in.Body, *in.ContentLength, checksumIn(&in, in.ChecksumAlgorithm))
		if err != nil {
			return err
		}
		o, err := r.bucket.Put(r, r.target(*in.Key, m), body)
		if err == nil {
			r.stored(o)
			out.ETag, out.Size = *quoted(o.ETag), &o.Size
			out.ChecksumType = putChecksum(&out, o.Checksum)
		}
		return err
	})
	return out, err
}

// openCopied opens the source of a copy, checks its preconditions, and returns its bucket and key.
//
// S3 decodes a plus sign in the source as a space, and s5cmd relies on that. Other clients mean a literal plus, so
// that is tried if the first reading finds no object.
func (r *request) openCopied(source string) (bucket, key string, err error) {
	path, version, _ := strings.Cut(source, "?versionId=") // in a key the question mark is encoded
	if version != "" && version != "null" {
		return "", "", s3err.GetNoSuchVersionErr(path, version)
	}
	bucket, key, err = r.openEncoded(path)
	if no, ok := errors.AsType[s3err.S3Error](err); ok && no.StatusCode() == http.StatusNotFound && strings.Contains(path, "+") {
		bucket, key, err = r.openEncoded(strings.ReplaceAll(path, "+", "%2B"))
	}
	if err != nil {
		return "", "", err
	}
	if err = r.conditions("X-Amz-Copy-Source-").forRead(r.source.Object); errors.Is(err, errNotModified) {
		err = s3err.GetAPIError(s3err.ErrPreconditionFailed)
	}
	return bucket, key, err
}

// openEncoded opens the source BUCKET/KEY, which is encoded like a value in a query.
func (r *request) openEncoded(source string) (bucket, key string, _ error) {
	path, err := url.QueryUnescape(source)
	if err != nil {
		return "", "", s3err.GetInvalidArgumentErr(s3err.InvalidArgCopySourceEncoding, source)
	}
	bucket, key, _ = strings.Cut(strings.TrimPrefix(path, "/"), "/")
	from, err := r.g.store.Bucket(r, r.user, strings.Clone(bucket))
	if err != nil {
		return "", "", err
	}
	if owner := r.header("X-Amz-Source-Expected-Bucket-Owner"); owner != "" && owner != ownerID(from.Owner()) {
		return "", "", s3err.GetAPIError(s3err.ErrAccessDenied)
	}
	return bucket, key, r.openSource(from, key)
}

func (*backend) CopyObject(ctx context.Context, in s3response.CopyObjectInput) (out s3response.CopyObjectOutput, err error) {
	err = inBucket(ctx, *in.Bucket, func(r *request) error {
		bucket, key, err := r.openCopied(*in.CopySource)
		if err != nil {
			return err
		}
		if bucket == *in.Bucket && key == *in.Key && in.MetadataDirective != types.MetadataDirectiveReplace && in.ChecksumAlgorithm == "" {
			return s3err.GetAPIError(s3err.ErrInvalidCopyDest)
		}
		m, err := copiedMeta(&in, r.source.Meta)
		if err != nil {
			return err
		}
		o, err := r.bucket.Copy(r, r.target(*in.Key, m), r.source, 0, r.source.Size, strings.Clone(string(in.ChecksumAlgorithm)), r.buffer[:])
		if err == nil {
			out.CopyObjectResult = &s3response.CopyObjectResult{ETag: quoted(o.ETag), LastModified: &o.Modified}
			out.CopyObjectResult.ChecksumType = putChecksum(out.CopyObjectResult, o.Checksum)
		}
		return err
	})
	return out, err
}

// copiedMeta returns the metadata of a copy, as its directives say.
func copiedMeta(in *s3response.CopyObjectInput, source objects.Meta) (m objects.Meta, err error) {
	if m = source.Copy(); in.MetadataDirective == types.MetadataDirectiveReplace {
		if m, err = metaOf(headers{in.CacheControl, in.ContentDisposition, in.ContentEncoding, in.ContentLanguage, in.ContentType, in.Expires}, in.Metadata, nil); err != nil {
			return nil, err
		}
		m.SetTags(source.Tags())
	}
	if in.TaggingDirective == types.TaggingDirectiveReplace {
		err = setTags(m, in.Tagging)
	}
	return m, err
}

func (*backend) PutObjectTagging(ctx context.Context, bucket, key, _ string, tags map[string]string) error {
	return inBucket(ctx, bucket, func(r *request) error { return r.bucket.SetTags(r, strings.Clone(key), tags) })
}

func (b *backend) DeleteObjectTagging(ctx context.Context, bucket, key, _ string) error {
	return b.PutObjectTagging(ctx, bucket, key, "", nil)
}

func (*backend) DeleteObject(ctx context.Context, in *s3.DeleteObjectInput) (*s3.DeleteObjectOutput, error) {
	return &s3.DeleteObjectOutput{}, inBucket(ctx, *in.Bucket, func(r *request) error {
		size, modified, err := r.sizeAndTime()
		if err != nil {
			return err
		}
		return r.bucket.Delete(r, r.conditions("").deletion(*in.Key, size, modified))[0]
	})
}

// maxDeleted is S3's limit for the keys of a request.
const maxDeleted = 1000

func (b *backend) DeleteObjects(ctx context.Context, in *s3.DeleteObjectsInput) (out s3response.DeleteResult, err error) {
	err = inBucket(ctx, *in.Bucket, func(r *request) error {
		var mode struct{ Quiet bool } // versitygw does not pass it on
		if len(in.Delete.Objects) > maxDeleted || xml.Unmarshal(r.http.Request.Body(), &mode) != nil {
			return s3err.GetAPIError(s3err.ErrMalformedXML)
		}
		var ids []types.ObjectIdentifier
		var all []objects.Deletion
		for _, id := range in.Delete.Objects {
			if key, version := aws.ToString(id.Key), aws.ToString(id.VersionId); version != "" && version != "null" {
				out.Error = append(out.Error, s3err.ObjectDeleteError(id.Key, id.VersionId, s3err.GetNoSuchVersionErr(key, version)))
			} else {
				ids, all = append(ids, id), append(all, conditions{match: aws.ToString(id.ETag)}.deletion(key, id.Size, id.LastModifiedTime))
			}
		}
		for i, err := range r.bucket.Delete(r, all...) {
			if id := ids[i]; err != nil {
				out.Error = append(out.Error, s3err.ObjectDeleteError(id.Key, id.VersionId, b.explain(err)))
			} else if !mode.Quiet {
				out.Deleted = append(out.Deleted, types.DeletedObject{Key: id.Key, VersionId: id.VersionId})
			}
		}
		return nil
	})
	return out, err
}
