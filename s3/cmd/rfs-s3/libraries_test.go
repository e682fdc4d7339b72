package main

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	smithyhttp "github.com/aws/smithy-go/transport/http"
)

// These tests send the requests of s3fs, pyarrow, Zarr, s5cmd and browsers. scripts/s3 runs the real clients.

// madeUp matches the ETags that are no MD5.
var madeUp = regexp.MustCompile(`^"[0-9a-f]{24}-1"$`)

// Clients have kept the ETags of release 0.3, also those of the parts of unfinished uploads.
func TestReleasedETags(t *testing.T) {
	s, p := newStory(t), noise(1, 300<<10)
	released := func(etag *string) *string { return new(`"rfs` + (*etag)[1:]) }
	s.write("k", p)
	old := released(s.head("k").ETag)
	s.ok(second(s.get("k", func(in *s3.GetObjectInput) { in.IfMatch = old })))
	s.fails("NotModified", second(s.get("k", func(in *s3.GetObjectInput) { in.IfNoneMatch = old })))

	u := s.begin("joined")
	s.ok(os.Chmod(s.path(".rfs-upload-"+*u.id), 0o700))
	s.copyPart(u, "k", fmt.Sprint("bytes=1-", len(p)-1))
	u.parts[0].ETag = released(u.parts[0].ETag)
	s.ok(s.complete(u))
	s.has("joined", p[1:])

	s.ok(s.put("k", nil, func(in *s3.PutObjectInput) { in.IfMatch = old }))
	s.fails("PreconditionFailed", s.put("k", nil, func(in *s3.PutObjectInput) { in.IfMatch = released(s.head("k").ETag) }))
}

// mkdirs makes a directory of the story's user through the mount, with those above it.
func (s *story) mkdirs(key string) {
	s.Helper()
	s.ok(os.MkdirAll(s.path(key), 0o755))
	for ; key != "."; key = path.Dir(key) {
		s.ok(os.Chown(s.path(key), int(s.key.UID), int(s.key.GID)))
	}
}

func TestDirectoriesThatExist(t *testing.T) {
	s := newStory(t)
	s.mkdirs("users/me")
	s.ok(os.Chown(s.path("users"), 0, 0))
	for _, mode := range []os.FileMode{0o755, 0o777 | os.ModeSticky, 0o711} {
		s.ok(os.Chmod(s.path("users"), mode))
		for _, key := range []string{"users/", "users/me/", "users/me/out/"} {
			s.ok(s.put(key, nil, func(in *s3.PutObjectInput) { in.ContentType = new("application/x-directory") }))
		}
		s.fails("NoSuchKey", second(s.get("users/")))
	}
	s.fails("AccessDenied", s.put("users/new/", nil))
	s.fails("AccessDenied", s.put("users/", nil, func(in *s3.PutObjectInput) { in.IfNoneMatch = new("*") }))
	described := func(in *s3.PutObjectInput) { in.Metadata = map[string]string{"a": "b"} }
	s.fails("AccessDenied", s.put("users/", nil, described))
	s.ok(s.as("--user", "0", "--group", "0").put("users/", nil, described))
	s.same(s.head("users/").Metadata, "map[]")
}

func TestTreesWithoutFiles(t *testing.T) {
	s := newStory(t)
	for key, store := range map[string]func(key string, p []byte) error{
		"put": func(key string, p []byte) error { return s.put(key, p) },
		"new": func(key string, p []byte) error {
			return s.put(key, p, func(in *s3.PutObjectInput) { in.IfNoneMatch = new("*") })
		},
		"joined": func(key string, p []byte) error { u := s.begin(key); return errors.Join(s.part(u, p), s.complete(u)) },
	} {
		for _, p := range [][]byte{noise(1, 9), noise(2, 300<<10)} {
			s.mkdirs(key + "/0/0")
			s.ok(errors.Join(s.put(key+"/1/", nil), store(key, p)))
			s.has(key, p)
			s.ok(s.delete(key))
		}
	}

	// A refusal removes nothing.
	for _, key := range []string{"file", "link", "upload", "foreign", "bare"} {
		s.mkdirs(key + "/a")
		s.mkdirs(key + "/b/c")
	}
	s.write("file/b/f", nil)
	s.begin("upload/b/k")
	s.ok(errors.Join(os.Symlink("x", s.path("link/b/l")), os.Chown(s.path("foreign/b"), bob, bob)))
	for _, key := range []string{"file", "link", "upload", "foreign"} {
		s.fails("ExistingObjectIsDirectory", s.put(key, nil))
		s.same(s.names(key), "[a b]")
	}
	s.fails("NoSuchKey", s.put("bare", nil, func(in *s3.PutObjectInput) { in.IfMatch = new("*") }))
	s.ok(s.abort(s.begin("bare")))
	s.same(s.names("bare"), "[a b]")
}

// access returns the owner, group and mode of a key.
func (s *story) access(key string) string {
	st := s.stat(key)
	return fmt.Sprintf("%d:%d %o", st.Uid, st.Gid, st.Mode&0o7777)
}

// The twin compares overwrites of files with ACLs.
func TestOverwritesKeepAccess(t *testing.T) {
	s := newStory(t)
	root, stranger := s.as("--user", "0", "--group", "0"), s.as("--user", fmt.Sprint(bob), "--group", fmt.Sprint(bob))
	s.ok(os.Chmod(s.path(""), 0o777))
	for _, c := range []struct {
		by   *story
		mode os.FileMode
		want string
	}{{s, 0o600, "1501:1600 600"}, {s, 0o750 | os.ModeSetuid, "1501:1600 750"}, {root, 0o640, "1501:1600 640"}, {stranger, 0o664, "1502:1502 644"}} {
		for _, size := range []int{1, 300 << 10} {
			s.write("k", nil)
			s.ok(errors.Join(os.Chown(s.path("k"), ada, team), os.Chmod(s.path("k"), c.mode), c.by.put("k", noise(1, size))))
			if s.same(s.access("k"), c.want); c.by != stranger {
				s.fails("AccessDenied", second(stranger.get("k")))
			}
		}
	}
}

// Everybody can walk through an unfinished upload. Its parts are as open as its object will be, and no more.
func TestPartsHaveTheAccessOfTheirObject(t *testing.T) {
	s := newStory(t)
	s.ok(errors.Join(s.put("private", nil), os.Chmod(s.path("private"), 0o600)))
	s.ok(errors.Join(s.put("shared", nil), os.Chmod(s.path("shared"), 0o640), os.Chown(s.path("shared"), ada, team)))
	for key, want := range map[string]string{"new": "1501:1501 644", "private": "1501:1501 600", "shared": "1501:1600 640"} {
		u := s.begin(key)
		dir := ".rfs-upload-" + *u.id
		s.ok(errors.Join(s.part(u, noise(1, 300<<10)), s.at(site.gateways[1]).part(u, []byte("small"))))
		s.same([]any{s.stat(dir).Mode & 0o777, s.access(dir + "/00001"), s.access(dir + "/00002")}, []any{0o755, want, want})
		s.ok(s.complete(&upload{u.key, u.id, u.parts[:1]}))
		s.same(s.access(key), want)
	}
}

// answerTo sends a request for a key with some lines of headers, and returns the status and the headers of the answer.
func (s *story) answerTo(method, key, lines string) (status int, h http.Header) {
	with := s.at(site.gateways[0], func(o *s3.Options) {
		for line := range strings.SplitSeq(lines, "\n") {
			name, value, _ := strings.Cut(line, ": ")
			o.APIOptions = append(o.APIOptions, smithyhttp.AddHeaderValue(name, value))
		}
		o.HTTPClient = smithyhttp.ClientDoFunc(func(req *http.Request) (*http.Response, error) {
			rep, err := direct.Do(req)
			s.ok(err)
			status, h = rep.StatusCode, rep.Header
			return rep, nil
		})
	})
	switch method { // the status tells of errors
	case "GET":
		_, _ = with.get(key)
	case "PUT":
		_ = with.put(key, nil)
	case "DELETE":
		_ = with.delete(key)
	}
	return status, h
}

func TestConditionalHeaders(t *testing.T) {
	s, p, then := newStory(t), []byte("bytes"), time.Unix(1e9, 5).UTC()
	fill := strings.NewReplacer("ETAG", etagOf(p), "THEN", then.Format(http.TimeFormat),
		"EARLIER", then.Add(-time.Second).Format(http.TimeFormat), "FUTURE", then.AddDate(500, 0, 0).Format(http.TimeFormat))
	for _, c := range []struct {
		method, key, lines string
		status             int
		header             string
	}{
		{"GET", "k", "If-None-Match: W/ETAG", 304, "Cache-Control: no-cache"},
		{"GET", "k", "If-None-Match: \"0\"\nIf-None-Match: ETAG", 304, "ETag: ETAG"},
		{"GET", "k", "If-None-Match: \"0\"\nIf-Modified-Since: THEN", 200, ""},
		{"GET", "k", "If-Match: W/ETAG", 412, ""},
		{"GET", "k", "If-Match: ETAG\nIf-Unmodified-Since: EARLIER", 200, ""},
		{"GET", "k", "If-Unmodified-Since: no date", 200, ""},
		{"GET", "k", "Range: bytes=2-\nIf-Range: ETAG", 206, "Content-Length: 3"},
		{"GET", "k", "Range: bytes=2-\nIf-Range: THEN", 206, "Content-Length: 3"},
		{"GET", "k", "Range: bytes=2-\nIf-Range: W/ETAG", 200, "Content-Length: 5"},
		{"GET", "k", "Range: bytes=2-\nIf-Range: EARLIER", 200, "Content-Length: 5"},
		{"GET", "k", "Range: bytes=9-\nIf-Range: \"0\"", 200, "Content-Length: 5"},
		{"GET", "k", "Range: bytes=5-", 416, "Content-Range: bytes */5"},
		{"PUT", "k", "If-Unmodified-Since: EARLIER", 412, ""},
		{"PUT", "k", "If-Unmodified-Since: THEN", 200, ""},
		{"PUT", "k", "If-Modified-Since: THEN", 200, ""},
		{"PUT", "k", "If-None-Match: W/ETAG", 412, ""},
		{"DELETE", "k", `If-Match: ""`, 412, ""},
		{"DELETE", "k", `If-Match: "0", ETAG`, 204, ""},
		{"DELETE", "k", "If-None-Match: *", 412, ""},
		{"DELETE", "k", "If-Unmodified-Since: EARLIER", 412, ""},
		{"DELETE", "k", "X-Amz-If-Match-Last-Modified-Time: FUTURE", 412, ""},
		{"DELETE", "k", "X-Amz-If-Match-Last-Modified-Time: THEN\nX-Amz-If-Match-Size: 5", 204, ""},
		{"DELETE", "k", "X-Amz-If-Match-Size: 4", 412, ""},
		{"DELETE", "k", "X-Amz-If-Match-Size: five", 400, ""},
		{"DELETE", "missing", "X-Amz-If-Match-Size: 5", 204, ""},
		{"DELETE", "missing", "If-Match: *", 404, ""},
	} {
		s.ok(errors.Join(s.put("k", p, func(in *s3.PutObjectInput) { in.CacheControl = new("no-cache") }), os.Chtimes(s.path("k"), then, then)))
		status, h := s.answerTo(c.method, c.key, fill.Replace(c.lines))
		if name, value, _ := strings.Cut(fill.Replace(c.header), ": "); status != c.status || h.Get(name) != value {
			t.Errorf("%s with %q: %d %v, want %d %s", c.method, c.lines, status, h, c.status, c.header)
		} else if status >= 400 {
			s.has("k", p)
		}
	}
}

func TestQuietDeletion(t *testing.T) {
	s := newStory(t)
	s.ok(errors.Join(s.put("a", nil), s.put("b", nil)))
	out, err := s.DeleteObjects(s.Context(), &s3.DeleteObjectsInput{Bucket: &s.bucket, Delete: &types.Delete{
		Quiet: new(true), Objects: []types.ObjectIdentifier{{Key: new("a")}, {Key: new("b"), ETag: new(`"0"`)}},
	}})
	s.ok(err)
	s.same([]any{len(out.Deleted), len(out.Errors), s.names("")}, "[0 1 [b]]")
}

func TestSourcesOfCopies(t *testing.T) {
	s := newStory(t)
	keys := map[string]string{
		"/a+b": "a b", "/a%20b": "a b", "/a%2Bb": "a+b", "/c++": "c++", "/a%2520b": "a%20b", "%2Fd%2F%C3%BC": "d/ü",
		"/k?versionId=null": "k", "/k%3FversionId%3Dnull": "k?versionId=null",
	}
	for _, key := range keys {
		s.ok(s.put(key, []byte(key)))
	}
	for source, key := range keys {
		for _, bucket := range []string{s.bucket, "/" + s.bucket, "%2F" + s.bucket} {
			s.ok(second(s.CopyObject(s.Context(), &s3.CopyObjectInput{Bucket: &s.bucket, Key: new("copy"), CopySource: new(bucket + source)})))
			s.has("copy", []byte(key))
		}
	}
}
