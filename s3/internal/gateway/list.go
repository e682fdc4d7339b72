package gateway

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"

	"rfs/internal/base/random"
	"rfs/s3/internal/objects"
)

// An encoding says how a listing writes keys. XML cannot carry all bytes, so clients may ask for URL encoding.
type encoding types.EncodingType

func invalidArgument(description string) error {
	return s3err.APIError{Code: "InvalidArgument", Description: description, HTTPStatusCode: http.StatusBadRequest}
}

func (r *request) encoding() (encoding, error) {
	e := encoding(r.http.QueryArgs().Peek("encoding-type"))
	if e != "" && e != encoding(types.EncodingTypeUrl) {
		return "", invalidArgument(`The only encoding-type is "url".`)
	}
	return e, nil
}

var keepSlashes = strings.NewReplacer("%2F", "/", "+", "%20")

func (e encoding) text(s string) *string {
	if e != "" {
		s = keepSlashes.Replace(url.QueryEscape(s))
	}
	return &s
}

// optional is like text, but returns nil for an empty string, so that the XML element is omitted.
func (e encoding) optional(s string) *string {
	if s == "" {
		return nil
	}
	return e.text(s)
}

// markers remembers the key at which each recent page ended. Some clients continue a listing with that key instead of
// a token, and markers lets their next page count as the same listing (objects.Query.Listing).
type markers struct {
	mu         sync.Mutex
	young, old map[marker]uint64
	since      time.Time // when the young generation was started
}

type marker struct {
	uid                              uint32
	bucket, prefix, delimiter, after string
}

const (
	// A marker is kept for at least markerTime, unless more than maxMarkers are added in that time.
	markerTime = time.Minute
	maxMarkers = 4096
)

// resume removes and returns the id of the listing that stopped at m. If there is none, it returns a new id.
func (ms *markers) resume(m marker) uint64 {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.age()
	for _, all := range [...]map[marker]uint64{ms.young, ms.old} {
		if listing, ok := all[m]; ok {
			delete(all, m)
			return listing
		}
	}
	return random.Uint64()
}

func (ms *markers) put(m marker, listing uint64) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.age()
	ms.young[m] = listing
}

// age starts a new generation if the young one is full or older than markerTime. mu is held.
func (ms *markers) age() {
	if age := time.Since(ms.since); age > markerTime || len(ms.young) >= maxMarkers {
		if ms.old, ms.young, ms.since = ms.young, map[marker]uint64{}, time.Now(); age > 2*markerTime {
			ms.old = nil
		}
	}
}

// A listed is one page of a listing, converted for the response.
type listed struct {
	encoding
	objects  []s3response.Object
	prefixes []types.CommonPrefix
	next     string
	token    *string // for the next page
}

// list returns one page of a listing. token is the continuation token from the previous page, or "".
func (b *backend) list(ctx context.Context, bucket string, q objects.Query, token string, owners bool) (l listed, err error) {
	err = inBucket(ctx, bucket, func(r *request) (err error) {
		if l.encoding, err = r.encoding(); err != nil {
			return err
		}
		q.Prefix, q.Delimiter = strings.Clone(q.Prefix), strings.Clone(q.Delimiter)
		at := marker{r.user.UID, strings.Clone(bucket), q.Prefix, q.Delimiter, q.After}
		if token == "" {
			q.Listing = b.markers.resume(at)
		} else if raw, err := base64.RawURLEncoding.DecodeString(token); err == nil && len(raw) > 8 {
			q.Listing, q.After = binary.BigEndian.Uint64(raw), string(raw[8:])
		} else {
			return invalidArgument("The continuation token is none that a listing has returned.")
		}
		page, err := r.bucket.List(r, q)
		if at.after, l.next = page.Next, page.Next; page.Next != "" {
			b.markers.put(at, q.Listing)
			l.token = new(base64.RawURLEncoding.EncodeToString(append(binary.BigEndian.AppendUint64(nil, q.Listing), page.Next...)))
		}
		l.fill(&page, owners)
		return err
	})
	return l, err
}

func (l *listed) fill(page *objects.Page, owners bool) {
	l.objects = make([]s3response.Object, len(page.Objects))
	for i, o := range page.Objects {
		x := &l.objects[i]
		*x = s3response.Object{Key: l.text(o.Key), ETag: quoted(o.ETag), Size: &o.Size, LastModified: &o.Modified, StorageClass: types.ObjectStorageClassStandard}
		if owners {
			x.Owner = &types.Owner{ID: new(ownerID(o.Owner)), DisplayName: new(ownerID(o.Owner))}
		}
		if x.ChecksumType = checksumType(o.Checksum); x.ChecksumType != "" {
			x.ChecksumAlgorithm = []types.ChecksumAlgorithm{types.ChecksumAlgorithm(o.Checksum.Algorithm)}
		}
	}
	for _, prefix := range page.Prefixes {
		l.prefixes = append(l.prefixes, types.CommonPrefix{Prefix: l.text(prefix)})
	}
}

func (b *backend) ListObjects(ctx context.Context, in *s3.ListObjectsInput) (s3response.ListObjectsResult, error) {
	l, err := b.list(ctx, *in.Bucket, objects.Query{Prefix: *in.Prefix, Delimiter: *in.Delimiter, After: *in.Marker, Most: int(*in.MaxKeys)}, "", true)
	return s3response.ListObjectsResult{
		Name: in.Bucket, Prefix: l.text(*in.Prefix), Delimiter: l.optional(*in.Delimiter), Marker: l.text(*in.Marker), MaxKeys: in.MaxKeys, EncodingType: types.EncodingType(l.encoding),
		Contents: l.objects, CommonPrefixes: l.prefixes, IsTruncated: new(l.next != ""), NextMarker: l.optional(l.next),
	}, err
}

func (b *backend) ListObjectsV2(ctx context.Context, in *s3.ListObjectsV2Input) (s3response.ListObjectsV2Result, error) {
	l, err := b.list(ctx, *in.Bucket, objects.Query{Prefix: *in.Prefix, Delimiter: *in.Delimiter, After: *in.StartAfter, Most: int(*in.MaxKeys)}, *in.ContinuationToken, *in.FetchOwner)
	out := s3response.ListObjectsV2Result{
		Name: in.Bucket, Prefix: l.text(*in.Prefix), Delimiter: l.optional(*in.Delimiter), StartAfter: l.optional(*in.StartAfter), MaxKeys: in.MaxKeys, EncodingType: types.EncodingType(l.encoding),
		Contents: l.objects, CommonPrefixes: l.prefixes, KeyCount: new(int32(len(l.objects) + len(l.prefixes))), IsTruncated: new(l.next != ""), NextContinuationToken: l.token,
	}
	if requestOf(ctx).http.QueryArgs().Has("continuation-token") {
		out.ContinuationToken = in.ContinuationToken
	}
	return out, err
}

// ListObjectVersions lists each object as its only version, as S3 does in a bucket without versioning.
func (b *backend) ListObjectVersions(ctx context.Context, in *s3.ListObjectVersionsInput) (s3response.ListVersionsResult, error) {
	l, err := b.list(ctx, *in.Bucket, objects.Query{Prefix: *in.Prefix, Delimiter: *in.Delimiter, After: *in.KeyMarker, Most: int(*in.MaxKeys)}, "", true)
	out := s3response.ListVersionsResult{
		Name: in.Bucket, Prefix: l.text(*in.Prefix), Delimiter: l.optional(*in.Delimiter), KeyMarker: l.text(*in.KeyMarker), VersionIdMarker: in.VersionIdMarker, MaxKeys: in.MaxKeys,
		EncodingType: types.EncodingType(l.encoding), CommonPrefixes: l.prefixes, IsTruncated: new(l.next != ""), NextKeyMarker: l.optional(l.next),
	}
	if l.next != "" {
		out.NextVersionIdMarker = new("null")
	}
	for _, o := range l.objects {
		out.Versions = append(out.Versions, s3response.ObjectVersion{
			Key: o.Key, ETag: o.ETag, Size: o.Size, LastModified: o.LastModified, Owner: o.Owner, ChecksumAlgorithm: o.ChecksumAlgorithm, ChecksumType: o.ChecksumType,
			VersionId: new("null"), IsLatest: new(true), StorageClass: types.ObjectVersionStorageClassStandard,
		})
	}
	return out, err
}
