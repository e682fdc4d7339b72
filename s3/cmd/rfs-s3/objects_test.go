package main

import (
	"bytes"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"io"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"golang.org/x/sys/unix"
)

// An object is a file of the key's user when the PUT returns. The sizes are around a cell, a buffer and a stripe.
func TestObjectsAreFiles(t *testing.T) {
	s := newStory(t)
	for i, size := range []int{0, 1, 128 << 10, 128<<10 + 1, 256 << 10, 4<<20 + 5, 7} {
		key, p := "a/b/c d+ü%", noise(byte(i), size)
		s.ok(s.at(site.gateways[i%2]).put(key, p))
		s.has(key, p)
		st := s.stat(key)
		s.same([]any{*s.head(key).ETag, st.Uid, st.Gid, st.Mode, st.Nlink}, []any{etagOf(p), ada, ada, unix.S_IFREG | 0o644, 1})
	}
	s.same([]any{s.stat("").Mode, s.stat("a/b").Mode, s.stat("a/b").Uid}, []any{unix.S_IFDIR | 0o700, unix.S_IFDIR | 0o755, ada})
	s.same(s.names("a/b"), []string{"c d+ü%"})
}

func TestRangesAndConditions(t *testing.T) {
	s, p := newStory(t), noise(1, 600<<10)
	s.ok(s.put("k", p))
	for text, want := range map[string][]byte{"bytes=0-0": p[:1], "bytes=5-300004": p[5:300005], "bytes=-7": p[len(p)-7:], "bytes=614000-999999": p[614000:]} {
		got, err := s.get("k", func(in *s3.GetObjectInput) { in.Range = &text })
		s.ok(err)
		s.same(bytes.Equal(got, want), true)
	}
	etag, modified := etagOf(p), *s.head("k").LastModified
	for want, changes := range map[string][]func(*s3.GetObjectInput){
		"InvalidRange":       {func(in *s3.GetObjectInput) { in.Range = new("bytes=614400-") }},
		"PreconditionFailed": {func(in *s3.GetObjectInput) { in.IfMatch = new(`"0"`) }, func(in *s3.GetObjectInput) { in.IfUnmodifiedSince = new(modified.Add(-time.Second)) }},
		"NotModified":        {func(in *s3.GetObjectInput) { in.IfNoneMatch = new(`"0", ` + etag) }, func(in *s3.GetObjectInput) { in.IfModifiedSince = &modified }},
		"<nil>":              {func(in *s3.GetObjectInput) { in.IfMatch = &etag }, func(in *s3.GetObjectInput) { in.IfUnmodifiedSince = &modified }},
	} {
		for _, change := range changes {
			s.fails(want, second(s.get("k", change)))
		}
	}
	s.fails("PreconditionFailed", s.put("k", nil, func(in *s3.PutObjectInput) { in.IfMatch = new(`"0"`) }))
	s.fails("NoSuchKey", s.put("other", nil, func(in *s3.PutObjectInput) { in.IfMatch = &etag }))
	s.fails("PreconditionFailed", second(s.DeleteObject(s.Context(), &s3.DeleteObjectInput{Bucket: &s.bucket, Key: new("k"), IfMatch: new(`"0"`)})))
	s.has("k", p)
}

// Of two gateways and a mount that want a free name, one gets it. Of writers that name the same ETag, one replaces it.
func TestConditionsAreAtomic(t *testing.T) {
	s, round := newStory(t), byte(0)
	race := func(key string, mount bool, change func(*s3.PutObjectInput)) string {
		round++
		var all sync.WaitGroup
		winners := make(chan []byte, 7)
		for i := range 6 {
			all.Go(func() {
				p := noise(round, []int{100, 200, 300 << 10}[i%3]+i)
				if err := s.at(site.gateways[i%2]).put(key, p, change); err != nil {
					s.fails("PreconditionFailed", err)
				} else {
					winners <- p
				}
			})
		}
		if mount {
			if f, err := os.OpenFile(s.path(key), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644); err == nil {
				winners <- nil
				f.Close()
			}
		}
		if all.Wait(); len(winners) != 1 {
			s.Fatalf("%s: %d writers have won", key, len(winners))
		}
		s.has(key, <-winners)
		return *s.head(key).ETag
	}
	for _, key := range []string{"a", "b", "c", "d/new"} {
		etag := race(key, key != "a" && key != "d/new", func(in *s3.PutObjectInput) { in.IfNoneMatch = new("*") })
		race(key, false, func(in *s3.PutObjectInput) { in.IfMatch = &etag })
	}
}

// An ETag is the MD5 for as long as the bytes are the same, whatever else happens to the file.
func TestETagsFollowTheBytes(t *testing.T) {
	s := newStory(t)
	for _, size := range []int{100, 300 << 10} {
		p, then := noise(1, size), time.Unix(1e9, 0)
		s.ok(s.put("k", p))
		s.ok(errors.Join(os.Chtimes(s.path("k"), then, then), os.Chmod(s.path("k"), 0o600), os.Rename(s.path("k"), s.path("l"))))
		s.same(*s.head("l").ETag, etagOf(p))

		stamp := make([]byte, 256)
		n, err := unix.Getxattr(s.path("l"), "user.s3.etag", stamp)
		s.write("copy", noise(2, size))
		s.ok(errors.Join(err, unix.Setxattr(s.path("copy"), "user.s3.etag", stamp[:n], 0)))

		seen := map[string]bool{etagOf(p): true}
		for _, key := range []string{"copy", "l", "l"} {
			if key == "l" {
				f, err := os.OpenFile(s.path("l"), os.O_WRONLY, 0)
				s.ok(errors.Join(err, second(f.WriteAt([]byte{byte(len(seen))}, 5)), f.Close(), os.Chtimes(s.path("l"), then, then)))
			}
			etag := *s.head(key).ETag
			if seen[etag] || !madeUp.MatchString(etag) || *s.at(site.gateways[1]).head(key).ETag != etag {
				t.Errorf("%s of %d bytes has the ETag %s after %v", key, size, etag, seen)
			}
			seen[etag] = true
		}
	}
}

// A write on a mount hides the metadata in which rclone and s3cmd describe the bytes. Other metadata stays.
func TestMetadataAboutTheBytes(t *testing.T) {
	s, all := newStory(t), map[string]string{"mtime": "1", "md5chksum": "2", "s3cmd-attrs": "3", "run": "7"}
	s.ok(s.put("k", []byte("old"), func(in *s3.PutObjectInput) { in.Metadata = all }))
	s.ok(os.Chmod(s.path("k"), 0o600))
	s.same(s.head("k").Metadata, all)
	s.write("k", []byte("new"))
	s.ok(second(s.CopyObject(s.Context(), &s3.CopyObjectInput{Bucket: &s.bucket, Key: new("copy"), CopySource: new(s.bucket + "/k")})))
	s.same([]any{s.head("k").Metadata, s.head("copy").Metadata}, "[map[run:7] map[run:7]]")
}

// A download is of one version. It outlasts a PUT, and fails if a program writes into the file.
func TestDownloadsAreWhole(t *testing.T) {
	s, p := newStory(t), noise(1, 24<<20)
	begin := func() io.ReadCloser {
		out, err := s.GetObject(s.Context(), &s3.GetObjectInput{Bucket: &s.bucket, Key: new("k")})
		s.ok(err)
		t.Cleanup(func() { out.Body.Close() })
		return out.Body
	}
	s.ok(s.put("k", p))
	s.ok(os.Link(s.path("k"), s.path("kept")))
	first, changed := begin(), begin()
	s.ok(s.put("k", []byte("new")))
	got, err := io.ReadAll(first)
	s.same([]any{bytes.Equal(got, p), err, s.stat("kept").Nlink}, []any{true, nil, 1})

	f, err := os.OpenFile(s.path("kept"), os.O_WRONLY, 0)
	s.ok(errors.Join(err, second(f.WriteAt([]byte("x"), int64(len(p))-1)), f.Close()))
	if got, err = io.ReadAll(changed); err == nil && !bytes.Equal(got, p) {
		t.Error("the download has bytes of two versions")
	}
}

func TestMetadataAndTags(t *testing.T) {
	s := newStory(t)
	s.ok(s.put("k", []byte("x"), func(in *s3.PutObjectInput) {
		in.Metadata, in.ContentType, in.Tagging, in.CacheControl = map[string]string{"run": "7"}, new("text/plain"), new("a=1&b=x+y"), new("no-cache")
	}))
	value := make([]byte, 64)
	for name, want := range map[string]string{"user.s3.meta.run": "7", "user.s3.content-type": "text/plain", "user.s3.tags": "a=1&b=x+y"} {
		n, err := unix.Getxattr(s.path("k"), name, value)
		s.ok(err)
		s.same(string(value[:n]), want)
	}
	s.ok(errors.Join(unix.Setxattr(s.path("k"), "user.s3.meta.job", []byte("4711"), 0), unix.Setxattr(s.path("k"), "user.s3.meta.no: header", nil, 0)))
	s.ok(second(s.PutObjectTagging(s.Context(), &s3.PutObjectTaggingInput{Bucket: &s.bucket, Key: new("k"), Tagging: &types.Tagging{TagSet: []types.Tag{{Key: new("c"), Value: new("=")}}}})))
	for _, c := range []struct {
		directive types.MetadataDirective
		meta, typ string
	}{{types.MetadataDirectiveCopy, "map[job:4711 run:7]", "text/plain"}, {types.MetadataDirectiveReplace, "map[new:1]", "binary/octet-stream"}} {
		s.ok(second(s.CopyObject(s.Context(), &s3.CopyObjectInput{
			Bucket: &s.bucket, Key: new("copy"), CopySource: new(s.bucket + "/k"), MetadataDirective: c.directive, Metadata: map[string]string{"new": "1"},
		})))
		h := s.head("copy")
		tags, err := s.GetObjectTagging(s.Context(), &s3.GetObjectTaggingInput{Bucket: &s.bucket, Key: new("copy")})
		s.ok(err)
		s.same([]any{h.Metadata, *h.ContentType, *h.ETag, len(tags.TagSet), *tags.TagSet[0].Value}, []any{c.meta, c.typ, etagOf([]byte("x")), 1, "="})
	}
}

// A wrong checksum leaves the old object.
func TestChecksums(t *testing.T) {
	s, encode := newStory(t), base64.StdEncoding.EncodeToString
	for _, size := range []int{10, 300 << 10} {
		p := noise(1, size)
		sum, md := sha256.Sum256(p), md5.Sum(p)
		right := func(in *s3.PutObjectInput) { in.ChecksumSHA256 = new(encode(sum[:])) }
		withMD5 := func(in *s3.PutObjectInput) { in.ContentMD5 = new(encode(md[:])) }
		s.ok(s.put("k", p, right, withMD5))
		s.fails("BadDigest", s.put("k", p[1:], right))
		s.fails("BadDigest", s.put("k", p[1:], withMD5))
		s.has("k", p)
		s.same([]any{aws.ToString(s.head("k").ChecksumSHA256), *s.head("k").ETag}, []any{encode(sum[:]), etagOf(p)})
	}
}

func TestKeysThatAreNoPaths(t *testing.T) {
	s := newStory(t)
	s.ok(s.put("a/b", nil))
	for key, want := range map[string]string{
		"a": "ExistingObjectIsDirectory", "a/b/c": "ObjectParentIsFile", "a//c": "InvalidArgument", "/c": "InvalidArgument", "a/./c": "InvalidArgument",
		"a/../c": "InvalidArgument", "a/\x00": "InvalidArgument", ".rfs-upload-1/c": "InvalidArgument", "d/": "DirectoryObjectContainsData",
		strings.Repeat("x", 256): "KeyTooLongError", strings.Repeat("x/", 512) + "x": "KeyTooLongError",
	} {
		for _, size := range []int{1, 300 << 10} {
			s.fails(want, s.put(key, make([]byte, size)))
		}
		s.fails("NoSuchKey", second(s.get(key)))
		s.ok(s.delete(key))
	}
	s.same(s.list("", "", 1000), []string{"a/b"})
}

// The gateway removes the directories that it made for keys, and no others.
func TestDirectories(t *testing.T) {
	s := newStory(t)
	s.write("job/out/f", nil)
	s.ok(errors.Join(os.Chown(s.path("job/out"), ada, ada), s.put("job/out/x/y/z", nil), s.put("made/", nil), s.put("made/f", nil), s.put("later/f", nil), s.put("later/", nil)))
	s.same(s.list("", "", 1000), "[job/out/f job/out/x/y/z later/ later/f made/ made/f]")
	s.fails("BucketNotEmpty", second(s.DeleteBucket(s.Context(), &s3.DeleteBucketInput{Bucket: &s.bucket})))
	var ids []types.ObjectIdentifier
	for _, key := range []string{"job/out/f", "job/out/x/y/z", "made/f", "later/", "missing"} {
		ids = append(ids, types.ObjectIdentifier{Key: &key})
	}
	out, err := s.DeleteObjects(s.Context(), &s3.DeleteObjectsInput{Bucket: &s.bucket, Delete: &types.Delete{Objects: ids}})
	s.ok(err)
	s.same([]any{len(out.Deleted), s.list("", "", 1000), s.names("job/out")}, "[5 [job/out/ later/f made/] []]")
	s.ok(errors.Join(s.delete("later/f"), s.delete("made/"), os.Chown(s.path("job"), ada, ada)))
	s.same(s.names(""), "[job]")
	s.ok(second(s.DeleteBucket(s.Context(), &s3.DeleteBucketInput{Bucket: &s.bucket})))
	s.fails("NoSuchBucket", s.put("k", nil))
}

func TestWhatIsNotOffered(t *testing.T) {
	s := newStory(t)
	s.ok(s.put("k", []byte("old")))
	for _, change := range []func(*s3.PutObjectInput){
		func(in *s3.PutObjectInput) { in.ACL = types.ObjectCannedACLPublicRead },
		func(in *s3.PutObjectInput) { in.GrantRead = new("id=0") },
		func(in *s3.PutObjectInput) { in.ServerSideEncryption = types.ServerSideEncryptionAes256 },
		func(in *s3.PutObjectInput) { in.StorageClass = types.StorageClassGlacier },
		func(in *s3.PutObjectInput) { in.ObjectLockLegalHoldStatus = types.ObjectLockLegalHoldStatusOn },
		func(in *s3.PutObjectInput) { in.WriteOffsetBytes = new(int64(3)) },
	} {
		s.fails("NotImplemented", s.put("k", noise(1, 1<<20), change))
	}
	ctx := s.Context()
	s.fails("NotImplemented", second(s.RenameObject(ctx, &s3.RenameObjectInput{Bucket: &s.bucket, Key: new("k"), RenameSource: new("l")})))
	s.fails("NotImplemented", second(s.PutBucketPolicy(ctx, &s3.PutBucketPolicyInput{Bucket: &s.bucket, Policy: new("{}")})))
	s.fails("NotImplemented", second(s.PutBucketVersioning(ctx, &s3.PutBucketVersioningInput{Bucket: &s.bucket, VersioningConfiguration: &types.VersioningConfiguration{Status: "Enabled"}})))
	s.fails("NotImplemented", second(s.GetObjectTorrent(ctx, &s3.GetObjectTorrentInput{Bucket: &s.bucket, Key: new("k")})))
	s.fails("NoSuchVersion", second(s.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.bucket, Key: new("k"), VersionId: new("7")})))
	s.has("k", []byte("old"))
}
