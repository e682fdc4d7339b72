package gateway

import (
	"context"
	"encoding/json"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/auth"
	vgw "github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"
)

// backend implements versitygw's back-end interface. Operations that it does not define get NotImplemented.
type backend struct {
	vgw.BackendUnsupported
	*Gateway
	markers markers
}

func (*backend) String() string { return "rfs" }

// ownerID formats a user id as an S3 owner id.
func ownerID(uid uint32) string { return strconv.FormatUint(uint64(uid), 10) }

func (b *backend) ListBuckets(ctx context.Context, in s3response.ListBucketsInput) (out s3response.ListAllMyBucketsResult, _ error) {
	r := requestOf(ctx)
	if err := r.identify(); err != nil {
		return out, b.explain(err)
	}
	all, err := b.store.Buckets(r, r.user)
	out.Owner, out.Prefix = s3response.CanonicalUser{ID: ownerID(r.user.UID), DisplayName: ownerID(r.user.UID)}, in.Prefix
	for _, x := range all {
		if x.Name <= in.ContinuationToken || !strings.HasPrefix(x.Name, in.Prefix) {
			continue
		}
		if page := out.Buckets.Bucket; len(page) == int(in.MaxBuckets) {
			out.ContinuationToken = page[len(page)-1].Name
			break
		}
		out.Buckets.Bucket = append(out.Buckets.Bucket, s3response.ListAllMyBucketsEntry{Name: x.Name, CreationDate: x.Created})
	}
	return out, b.explain(err)
}

func (b *backend) CreateBucket(ctx context.Context, in *s3.CreateBucketInput, _ []byte) error {
	r := requestOf(ctx)
	tags, err := vgw.ParseCreateBucketTags(in.CreateBucketConfiguration.Tags)
	if err == nil {
		err = r.identify()
	}
	if err == nil {
		r.bucket, err = b.store.CreateBucket(r, r.user, strings.Clone(*in.Bucket))
	}
	if err == nil && len(tags) > 0 {
		err = r.bucket.SetOwnTags(r, tags)
	}
	return b.explain(err)
}

func (*backend) HeadBucket(ctx context.Context, in *s3.HeadBucketInput) (*s3.HeadBucketOutput, error) {
	return &s3.HeadBucketOutput{}, inBucket(ctx, *in.Bucket, func(r *request) error { return r.bucket.MayEnter(r) })
}

func (*backend) DeleteBucket(ctx context.Context, bucket string) error {
	return inBucket(ctx, bucket, func(r *request) error { return r.bucket.Remove(r) })
}

// GetBucketAcl is called for every request to a bucket. The ACL names only the bucket's owner.
func (*backend) GetBucketAcl(ctx context.Context, in *s3.GetBucketAclInput) (acl []byte, err error) {
	err = inBucket(ctx, *in.Bucket, func(r *request) (err error) {
		owner := ownerID(r.bucket.Owner())
		if r.http.QueryArgs().Has("acl") {
			acl, err = json.Marshal(auth.ACL{Owner: owner, Grantees: []auth.Grantee{{Permission: auth.PermissionFullControl, Access: owner, Type: types.TypeCanonicalUser}}})
		} else if len(r.http.Request.Header.Peek("X-Amz-Expected-Bucket-Owner")) > 0 {
			acl, err = json.Marshal(auth.ACL{Owner: owner})
		}
		return err
	})
	return acl, err
}

func (*backend) GetObjectAcl(context.Context, *s3.GetObjectAclInput) (*s3.GetObjectAclOutput, error) {
	return nil, notImplemented("?acl for objects")
}

// Buckets never have versioning, a policy, object locks or CORS rules.

func (*backend) GetBucketVersioning(context.Context, string) (out s3response.GetBucketVersioningOutput, _ error) {
	return out, nil
}

func (*backend) GetBucketPolicy(context.Context, string) ([]byte, error) {
	return nil, s3err.GetAPIError(s3err.ErrNoSuchBucketPolicy)
}

func (*backend) GetObjectLockConfiguration(context.Context, string) ([]byte, error) {
	return nil, errNoLocks
}

var errNoLocks error = s3err.GetAPIError(s3err.ErrObjectLockConfigurationNotFound)

func (*backend) GetBucketCors(context.Context, string) ([]byte, error) {
	return nil, s3err.GetAPIError(s3err.ErrNoSuchCORSConfiguration)
}

func (*backend) GetBucketTagging(ctx context.Context, bucket string) (tags map[string]string, err error) {
	err = inBucket(ctx, bucket, func(r *request) (err error) {
		if tags, err = r.bucket.OwnTags(r); err == nil && len(tags) == 0 {
			return s3err.GetBucketErr(s3err.ErrBucketTaggingNotFound, bucket)
		}
		return err
	})
	return tags, err
}

func (*backend) PutBucketTagging(ctx context.Context, bucket string, tags map[string]string) error {
	return inBucket(ctx, bucket, func(r *request) error { return r.bucket.SetOwnTags(r, tags) })
}

func (b *backend) DeleteBucketTagging(ctx context.Context, bucket string) error {
	return b.PutBucketTagging(ctx, bucket, nil)
}
