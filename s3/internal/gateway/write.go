package gateway

import (
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	vgw "github.com/versity/versitygw/backend"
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
	b.Await = func() { _ = r.http.Conn().SetReadDeadline(time.Now().Add(r.g.Stall)) }         // else the read fails
	if header := r.http.Request.Header.Peek("Content-Md5"); r.http.IsPut() && header != nil { // versitygw checks it
		md5, _ := base64.StdEncoding.DecodeString(string(header))
		b.MD5 = hex.EncodeToString(md5)
	}
	return b, err
}

// stored notes that the bytes of a request are an object now.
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
			} else if name == "key" && strings.Contains(value, "${filename}") { // versitygw drops the name of the file, so all files would get one key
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

// openCopied opens the source of a copy, and checks the conditions for it. It returns its bucket and key.
func (r *request) openCopied(source string) (bucket, key string, err error) {
	bucket, key, version, err := vgw.ParseCopySource(strings.ReplaceAll(source, "+", "%2B")) // it is a path, where a plus is no space
	if err != nil {
		return "", "", err
	} else if version != "" && version != "null" {
		return "", "", s3err.GetNoSuchVersionErr(key, version)
	}
	from, err := r.g.store.Bucket(r, r.user, strings.Clone(bucket))
	if err == nil {
		err = r.openSource(from, key)
	}
	if err != nil {
		return "", "", err
	}
	if owner := r.http.Request.Header.Peek("X-Amz-Source-Expected-Bucket-Owner"); len(owner) > 0 && string(owner) != ownerID(from.Owner()) {
		return "", "", s3err.GetAPIError(s3err.ErrAccessDenied)
	}
	if err = r.conditions("X-Amz-Copy-Source-").forRead(r.source.Object); errors.Is(err, errNotModified) {
		err = s3err.GetAPIError(s3err.ErrPreconditionFailed)
	}
	return bucket, key, err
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

// deletion returns the deletion of an object that has some ETag, size and time, as far as these are given.
func deletion(key string, etag *string, size *int64, modified *time.Time) objects.Deletion {
	d := objects.Deletion{Key: strings.Clone(key)}
	if etag != nil || size != nil || modified != nil {
		d.If = func(o *objects.Object) error {
			if etag != nil && !matches(*etag, o) {
				return s3err.GetPreconditionFailedErr(s3err.ConditionIfMatch)
			}
			return vgw.EvaluateObjectDeletePreconditions("", o.Modified, o.Size, vgw.ObjectDeletePreconditions{IfMatchLastModTime: modified, IfMatchSize: size})
		}
	}
	return d
}

func (*backend) DeleteObject(ctx context.Context, in *s3.DeleteObjectInput) (*s3.DeleteObjectOutput, error) {
	return &s3.DeleteObjectOutput{}, inBucket(ctx, *in.Bucket, func(r *request) error {
		return r.bucket.Delete(r, deletion(*in.Key, in.IfMatch, in.IfMatchSize, in.IfMatchLastModifiedTime))[0]
	})
}

// maxDeleted is S3's limit for the keys of a request.
const maxDeleted = 1000

func (b *backend) DeleteObjects(ctx context.Context, in *s3.DeleteObjectsInput) (out s3response.DeleteResult, err error) {
	err = inBucket(ctx, *in.Bucket, func(r *request) error {
		if len(in.Delete.Objects) > maxDeleted {
			return s3err.GetAPIError(s3err.ErrMalformedXML)
		}
		var ids []types.ObjectIdentifier
		var all []objects.Deletion
		for _, id := range in.Delete.Objects {
			if key, version := aws.ToString(id.Key), aws.ToString(id.VersionId); version != "" && version != "null" {
				out.Error = append(out.Error, s3err.ObjectDeleteError(id.Key, id.VersionId, s3err.GetNoSuchVersionErr(key, version)))
			} else {
				ids, all = append(ids, id), append(all, deletion(key, id.ETag, id.Size, id.LastModifiedTime))
			}
		}
		for i, err := range r.bucket.Delete(r, all...) {
			if id := ids[i]; err != nil {
				out.Error = append(out.Error, s3err.ObjectDeleteError(id.Key, id.VersionId, b.explain(err)))
			} else {
				out.Deleted = append(out.Deleted, types.DeletedObject{Key: id.Key, VersionId: id.VersionId})
			}
		}
		return nil
	})
	return out, err
}
