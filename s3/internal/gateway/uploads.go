package gateway

import (
	"context"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	vgw "github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"

	"rfs/s3/internal/objects"
)

func (*backend) CreateMultipartUpload(ctx context.Context, in s3response.CreateMultipartUploadInput) (out s3response.InitiateMultipartUploadResult, err error) {
	out.Bucket, out.Key = *in.Bucket, *in.Key
	err = inBucket(ctx, *in.Bucket, func(r *request) error {
		m, err := metaOf(headers{in.CacheControl, in.ContentDisposition, in.ContentEncoding, in.ContentLanguage, in.ContentType, in.Expires}, in.Metadata, in.Tagging)
		if err == nil {
			out.UploadId, err = r.bucket.Begin(r, r.target(*in.Key, m), string(in.ChecksumAlgorithm), string(in.ChecksumType))
		}
		return err
	})
	return out, err
}

// inUpload is inBucket for a request that names an upload.
func inUpload(ctx context.Context, bucket, key, id *string, do func(*request, *objects.Parts) error) error {
	return inBucket(ctx, *bucket, func(r *request) error {
		p, err := r.bucket.Upload(r, strings.Clone(*key), strings.Clone(*id))
		if err != nil {
			return err
		}
		return do(r, p)
	})
}

func (*backend) UploadPart(ctx context.Context, in *s3.UploadPartInput) (*s3.UploadPartOutput, error) {
	out := new(s3.UploadPartOutput)
	return out, inUpload(ctx, in.Bucket, in.Key, in.UploadId, func(r *request, p *objects.Parts) error {
		body, err := r.body(in.Body, *in.ContentLength, checksumIn(in, in.ChecksumAlgorithm))
		if err != nil {
			return err
		}
		o, err := p.Put(r, int(*in.PartNumber), body)
		if err == nil {
			r.stored(o)
			out.ETag = quoted(o.ETag)
			putChecksum(out, o.Checksum)
		}
		return err
	})
}

func (*backend) UploadPartCopy(ctx context.Context, in *s3.UploadPartCopyInput) (out s3response.CopyPartResult, err error) {
	err = inUpload(ctx, in.Bucket, in.Key, in.UploadId, func(r *request, p *objects.Parts) error {
		if _, _, err := r.openCopied(*in.CopySource); err != nil {
			return err
		}
		off, n, err := vgw.ParseCopySourceRange(r.source.Size, aws.ToString(in.CopySourceRange))
		if err != nil {
			return err
		}
		o, err := p.Copy(r, int(*in.PartNumber), r.source, off, min(n, r.source.Size-off), r.buffer[:])
		if err == nil {
			out.ETag, out.LastModified = quoted(o.ETag), o.Modified
			putChecksum(&out, o.Checksum)
		}
		return err
	})
	return out, err
}

func (*backend) CompleteMultipartUpload(ctx context.Context, in *s3.CompleteMultipartUploadInput) (out s3response.CompleteMultipartUploadResult, _ string, err error) {
	out.Bucket, out.Key = in.Bucket, in.Key
	err = inBucket(ctx, *in.Bucket, func(r *request) error {
		c := objects.Completion{If: r.conditions("").forWrite(), Size: in.MpuObjectSize, Checksum: checksumIn(in, ""), Type: string(in.ChecksumType)}
		for _, p := range in.MultipartUpload.Parts {
			if p.ETag == nil || p.PartNumber == nil {
				return s3err.GetAPIError(s3err.ErrMalformedXML)
			}
			c.Parts = append(c.Parts, objects.Part{Number: int(*p.PartNumber), Digest: objects.Digest{ETag: strings.Trim(*p.ETag, `"`), Checksum: checksumIn(&p, "")}})
		}
		o, err := r.bucket.Complete(r, strings.Clone(*in.Key), strings.Clone(*in.UploadId), c)
		if err != nil {
			return err
		}
		out.ETag = quoted(o.ETag)
		if typ := putChecksum(&out, o.Checksum); typ != "" {
			out.ChecksumType = &typ
		}
		return nil
	})
	return out, "", err
}

func (*backend) AbortMultipartUpload(ctx context.Context, in *s3.AbortMultipartUploadInput) error {
	if in.IfMatchInitiatedTime != nil {
		return notImplemented("x-amz-if-match-initiated-time")
	}
	return inBucket(ctx, *in.Bucket, func(r *request) error { return r.bucket.Abort(r, strings.Clone(*in.Key), strings.Clone(*in.UploadId)) })
}

func ownerOf(u *objects.Upload) s3response.Owner {
	return s3response.Owner{ID: ownerID(u.Owner), DisplayName: ownerID(u.Owner)}
}

func (*backend) ListParts(ctx context.Context, in *s3.ListPartsInput) (out s3response.ListPartsResult, err error) {
	err = inUpload(ctx, in.Bucket, in.Key, in.UploadId, func(r *request, p *objects.Parts) error {
		after, _ := strconv.Atoi(aws.ToString(in.PartNumberMarker)) // versitygw has checked it
		parts, more, err := p.List(r, after, int(*in.MaxParts))
		out = s3response.ListPartsResult{
			Bucket: *in.Bucket, Key: p.Key, UploadID: p.ID, Initiator: s3response.Initiator(ownerOf(p.Upload)), Owner: ownerOf(p.Upload), StorageClass: types.StorageClassStandard,
			ChecksumAlgorithm: types.ChecksumAlgorithm(p.Algorithm), ChecksumType: types.ChecksumType(p.Type), PartNumberMarker: after, MaxParts: int(*in.MaxParts), IsTruncated: more,
		}
		for _, o := range parts {
			part := s3response.Part{PartNumber: o.PartNumber(), LastModified: o.Modified, ETag: *quoted(o.ETag), Size: o.Size}
			putChecksum(&part, o.Checksum)
			out.Parts, out.NextPartNumberMarker = append(out.Parts, part), part.PartNumber
		}
		return err
	})
	return out, err
}

func (*backend) ListMultipartUploads(ctx context.Context, in *s3.ListMultipartUploadsInput) (out s3response.ListMultipartUploadsResult, err error) {
	err = inBucket(ctx, *in.Bucket, func(r *request) error {
		e, err := r.encoding()
		if err != nil {
			return err
		}
		q := objects.Query{Prefix: *in.Prefix, Delimiter: *in.Delimiter, After: *in.KeyMarker, Most: int(*in.MaxUploads)}
		page, err := r.bucket.Uploads(r, q, *in.UploadIdMarker)
		out = s3response.ListMultipartUploadsResult{
			Bucket: *in.Bucket, Prefix: *e.text(q.Prefix), Delimiter: *e.text(q.Delimiter), KeyMarker: *e.text(q.After), UploadIDMarker: *in.UploadIdMarker, MaxUploads: q.Most,
			NextKeyMarker: *e.text(page.Next), NextUploadIDMarker: page.NextID, IsTruncated: page.Next != "", EncodingType: string(e),
		}
		for _, u := range page.Uploads {
			out.Uploads = append(out.Uploads, s3response.Upload{
				Key: *e.text(u.Key), UploadID: u.ID, Initiator: s3response.Initiator(ownerOf(u)), Owner: ownerOf(u), StorageClass: types.StorageClassStandard, Initiated: u.Created,
				ChecksumAlgorithm: types.ChecksumAlgorithm(u.Algorithm), ChecksumType: types.ChecksumType(u.Type),
			})
		}
		for _, prefix := range page.Prefixes {
			out.CommonPrefixes = append(out.CommonPrefixes, s3response.CommonPrefix{Prefix: *e.text(prefix)})
		}
		return err
	})
	return out, err
}
