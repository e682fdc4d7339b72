package main

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"rfs"
	"rfs/internal/tree/subtree"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

const minPart = 5 << 20

// An upload is a multipart upload as its client knows it.
type upload struct {
	key, id *string
	parts   []types.CompletedPart
}

func (s *story) begin(key string, more ...func(*s3.CreateMultipartUploadInput)) *upload {
	s.Helper()
	in := &s3.CreateMultipartUploadInput{Bucket: &s.bucket, Key: &key}
	for _, change := range more {
		change(in)
	}
	out, err := s.CreateMultipartUpload(s.Context(), in)
	s.ok(err)
	return &upload{key: &key, id: out.UploadId}
}

func (s *story) part(u *upload, p []byte) error {
	number := new(int32(len(u.parts) + 1))
	out, err := s.UploadPart(s.Context(), &s3.UploadPartInput{Bucket: &s.bucket, Key: u.key, UploadId: u.id, PartNumber: number, Body: bytes.NewReader(p)})
	if err == nil {
		u.parts = append(u.parts, types.CompletedPart{PartNumber: number, ETag: out.ETag, ChecksumCRC32: out.ChecksumCRC32})
	}
	return err
}

func (s *story) copyPart(u *upload, key, byteRange string) {
	s.Helper()
	number := new(int32(len(u.parts) + 1))
	out, err := s.UploadPartCopy(s.Context(), &s3.UploadPartCopyInput{
		Bucket: &s.bucket, Key: u.key, UploadId: u.id, PartNumber: number, CopySource: new(s.bucket + "/" + key), CopySourceRange: &byteRange,
	})
	s.ok(err)
	u.parts = append(u.parts, types.CompletedPart{PartNumber: number, ETag: out.CopyPartResult.ETag})
}

func (s *story) complete(u *upload) error {
	return second(s.CompleteMultipartUpload(s.Context(), &s3.CompleteMultipartUploadInput{
		Bucket: &s.bucket, Key: u.key, UploadId: u.id, MultipartUpload: &types.CompletedMultipartUpload{Parts: u.parts},
	}))
}

func (s *story) abort(u *upload) error {
	return second(s.AbortMultipartUpload(s.Context(), &s3.AbortMultipartUploadInput{Bucket: &s.bucket, Key: u.key, UploadId: u.id}))
}

// uploads returns the keys of the unfinished uploads, from pages of one.
func (s *story) uploads() (keys []string) {
	s.Helper()
	for in := (&s3.ListMultipartUploadsInput{Bucket: &s.bucket, MaxUploads: new(int32(1))}); ; {
		page, err := s.ListMultipartUploads(s.Context(), in)
		s.ok(err)
		for _, u := range page.Uploads {
			keys = append(keys, *u.Key)
		}
		if in.KeyMarker, in.UploadIdMarker = page.NextKeyMarker, page.NextUploadIdMarker; !*page.IsTruncated {
			return keys
		}
	}
}

// shared returns how many bytes a file shares with others.
func (s *story) shared(key string) int64 {
	s.Helper()
	a, err := site.Admin().Meta.Getattr(s.Context(), rfs.InodeID(s.stat(key).Ino))
	s.ok(err)
	return a.Shared.Bytes
}

// Parts go through both gateways. The object shares all their bytes, as its copies do.
func TestMultipart(t *testing.T) {
	s, parts := newStory(t), [][]byte{noise(1, minPart), noise(2, minPart+77), noise(3, 99)}
	whole, sums := slices.Concat(parts...), []byte{}
	u := s.begin("d/k", func(in *s3.CreateMultipartUploadInput) {
		in.Metadata, in.ChecksumAlgorithm, in.ChecksumType = map[string]string{"a": "b"}, types.ChecksumAlgorithmCrc32, types.ChecksumTypeFullObject
	})
	for i, p := range parts {
		s.ok(s.at(site.gateways[i%2]).part(u, p))
		sum := md5.Sum(p)
		sums = append(sums, sum[:]...)
	}
	listed, err := s.ListParts(s.Context(), &s3.ListPartsInput{Bucket: &s.bucket, Key: u.key, UploadId: u.id, PartNumberMarker: new("1")})
	s.ok(err)
	s.same([]any{len(listed.Parts), *listed.Parts[1].ETag, s.list("", "/", 9), s.list("", "", 9), s.uploads()}, []any{2, etagOf(parts[2]), "[]", "[]", "[d/k]"})

	s.fails("InvalidPartOrder", s.complete(&upload{u.key, u.id, []types.CompletedPart{u.parts[1], u.parts[0]}}))
	s.fails("InvalidPart", s.complete(&upload{u.key, u.id, []types.CompletedPart{{PartNumber: new(int32(1)), ETag: u.parts[1].ETag}}}))
	s.ok(s.complete(u))
	s.ok(s.at(site.gateways[1]).complete(u)) // the answer was lost
	s.fails("NoSuchUpload", s.complete(&upload{u.key, u.id, u.parts[:2]}))
	s.fails("NoSuchUpload", s.part(u, nil))
	s.has("d/k", whole)
	h, crc := s.head("d/k"), binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE(whole))
	s.same([]any{*h.ETag, aws.ToString(h.ChecksumCRC32), h.Metadata, s.names(""), s.uploads()},
		[]any{fmt.Sprintf(`"%x-3"`, md5.Sum(sums)), base64.StdEncoding.EncodeToString(crc), "map[a:b]", "[d]", "[]"})
	got, err := s.get("d/k", func(in *s3.GetObjectInput) { in.PartNumber = new(int32(2)) })
	s.same([]any{bytes.Equal(got, parts[1]), err}, []any{true, nil})
	h2, err := s.HeadObject(s.Context(), &s3.HeadObjectInput{Bucket: &s.bucket, Key: u.key, PartNumber: new(int32(2)), ChecksumMode: types.ChecksumModeEnabled})
	s.ok(err)
	s.same([]any{*h2.PartsCount, aws.ToString(h2.ChecksumCRC32), h2.ChecksumType}, []any{3, *u.parts[1].ChecksumCRC32, "FULL_OBJECT"})
	described, err := s.GetObjectAttributes(s.Context(), &s3.GetObjectAttributesInput{
		Bucket: &s.bucket, Key: u.key, PartNumberMarker: new("2"), ObjectAttributes: []types.ObjectAttributes{types.ObjectAttributesObjectParts},
	})
	s.ok(err)
	last := described.ObjectParts.Parts[0]
	s.same([]any{aws.ToInt32(described.ObjectParts.TotalPartsCount), *last.Size, aws.ToString(last.ChecksumCRC32)}, []any{3, 99, *u.parts[2].ChecksumCRC32})

	s.ok(second(s.CopyObject(s.Context(), &s3.CopyObjectInput{Bucket: &s.bucket, Key: new("copy"), CopySource: new(s.bucket + "/d/k")})))
	u = s.begin("joined")
	s.copyPart(u, "d/k", fmt.Sprint("bytes=0-", minPart+9))
	s.copyPart(u, "d/k", fmt.Sprint("bytes=", minPart+10, "-", len(whole)-1))
	s.ok(errors.Join(s.complete(u), s.complete(u)))
	s.fails("NoSuchUpload", s.complete(&upload{u.key, u.id, u.parts[:1]}))
	s.same([]any{s.shared("d/k"), s.shared("copy"), s.shared("joined"), *s.head("copy").ETag}, []any{len(whole), len(whole), len(whole), *h.ETag})
	s.ok(s.delete("d/k"))
	s.has("copy", whole)
	s.has("joined", whole)
}

// Parts count for the quota of the directory that gets the object. The completion needs no space of its own.
func TestQuotas(t *testing.T) {
	s := newStory(t)
	s.ok(errors.Join(os.Mkdir(s.path("q"), 0o755), os.Chown(s.path("q"), ada, ada)))
	s.ok(second(s.get("q/")))
	s.ok(site.Admin().Meta.SetQuota(s.Context(), rfs.InodeID(s.stat("q").Ino), attr.Quota{Bytes: minPart + 1000, Files: 8}))
	u := s.begin("q/a/k")
	s.ok(s.part(u, noise(1, minPart)))
	s.fails("QuotaExceeded", s.put("q/small", make([]byte, 1001)))
	s.fails("QuotaExceeded", s.put("q/large", make([]byte, 32<<20)))
	s.fails("QuotaExceeded", s.put("q/1/2/3/4/5/6/7/8", nil))
	s.ok(s.complete(u))
	s.has("q/a/k", noise(1, minPart))
	s.same(s.names("q"), "[a]")
}

// A directory that was made for a key keeps its quota or pool when the last key goes, and no object takes its place.
func TestQuotasAndPoolsOutlastKeys(t *testing.T) {
	s := newStory(t)
	s.ok(s.put("q/a/k", nil))
	s.ok(site.Admin().Meta.SetQuota(s.Context(), rfs.InodeID(s.stat("q").Ino), attr.Quota{Bytes: 1000}))
	s.ok(s.delete("q/a/k"))
	s.same([]any{s.names("q"), s.list("", "/", 9)}, "[[] []]")
	s.fails("ExistingObjectIsDirectory", s.put("q", nil))
	s.fails("QuotaExceeded", s.put("q/k", make([]byte, 1001)))
	s.ok(s.put("around/q/", nil))
	s.ok(site.Admin().Meta.SetQuota(s.Context(), rfs.InodeID(s.stat("around/q").Ino), attr.Quota{Files: 9}))
	s.fails("ExistingObjectIsDirectory", s.put("around", make([]byte, 1<<20)))

	s.ok(s.put("p/k", nil))
	c, err := site.Connect()
	s.ok(err)
	s.ok(second(c.Meta.OpenSession(s.Context(), "admin", attr.Events{})))
	pool, err := c.Meta.CreatePool(s.Context(), attr.PoolSpec{Name: "second", Scheme: placement.Scheme{K: 2, M: 1}, Slots: 4})
	s.ok(err)
	s.ok(errors.Join(c.Meta.SetPool(s.Context(), rfs.InodeID(s.stat("p").Ino), pool), c.Meta.CloseSession(s.Context()), c.Close()))
	s.ok(errors.Join(s.put("p/a/k", nil), s.delete("p/k"), s.delete("p/a/k")))
	s.fails("ExistingObjectIsDirectory", s.put("p", nil))
	s.same(s.names("p"), "[]")
}

// The trash has a deleted object, and nothing of its upload.
func TestPartsSkipTheTrash(t *testing.T) {
	s := newStory(t)
	s.ok(s.put("q/", nil))
	q := &subtree.Scope{Service: site.Admin().Meta, Dir: rfs.InodeID(s.stat("q").Ino), IsDir: true}
	s.ok(errors.Join(site.Admin().Meta.SetQuota(s.Context(), q.Dir, attr.Quota{Files: 99}), q.SetTrash(s.Context(), time.Hour)))
	u := s.begin("q/k")
	s.ok(errors.Join(s.part(&upload{u.key, u.id, nil}, []byte("replaced")), s.part(u, []byte("kept")), s.complete(u), s.delete("q/k")))
	var names []string
	s.ok(q.Scan(s.Context(), &metapb.Scan{Kind: &metapb.Scan_Trash{Trash: true}}, func(rep *metapb.SubtreeReply) error {
		for path := range rep.Paths() {
			names = append(names, path)
		}
		return nil
	}))
	s.same(names, "[k]")
}

func TestUploadsEnd(t *testing.T) {
	s := newStory(t)
	all := []*upload{s.begin("b"), s.begin("a"), s.begin("b")}
	s.ok(errors.Join(s.part(all[0], []byte("short")), s.part(all[0], nil)))
	s.fails("EntityTooSmall", s.complete(all[0]))
	s.ok(os.Chmod(s.path(""), 0o777))
	other := s.as("--user", fmt.Sprint(bob), "--group", fmt.Sprint(team))
	s.fails("AccessDenied", other.abort(all[0]))
	s.same([]any{s.uploads(), other.uploads()}, "[[a b b] []]")
	s.ok(s.abort(all[0]))
	s.fails("NoSuchUpload", s.abort(all[0]))

	s.ok(os.Remove(s.path(".rfs-upload-" + *s.begin("removed").id)))

	hasty, _ := s.own("--upload-time", "1s")
	id := *hasty.begin("c").id
	s.eventually("the upload has expired", func() bool { return !strings.Contains(fmt.Sprint(s.names("")), id) })
	s.same([]any{s.uploads(), len(s.names(""))}, "[[a b] 2]")
	s.ok(second(s.DeleteBucket(s.Context(), &s3.DeleteBucketInput{Bucket: &s.bucket})))
}
