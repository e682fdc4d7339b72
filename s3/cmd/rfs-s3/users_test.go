package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/s3"

	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/raftmeta/attr"
)

// The twin compares permissions with the kernel's at random. These are the everyday cases.
func TestPermissions(t *testing.T) {
	s := newStory(t)
	colleague, stranger := s.as("--user", fmt.Sprint(bob), "--group", fmt.Sprint(bob, ",", team), "--umask", "007"), s.as("--user", "1503", "--group", "1503")
	s.ok(errors.Join(s.put("open", []byte("1")), s.put("secret", []byte("2")), s.put("closed/f", nil), s.put("shared/f", nil)))
	s.fails("AccessDenied", second(colleague.get("open")))
	s.fails("BucketAlreadyExists", second(colleague.CreateBucket(s.Context(), &s3.CreateBucketInput{Bucket: &s.bucket})))
	s.ok(errors.Join(os.Chown(s.path(""), ada, team), os.Chmod(s.path(""), 0o750), os.Chmod(s.path("secret"), 0o600), os.Chmod(s.path("closed"), 0o700),
		os.Chown(s.path("shared"), ada, team), os.Chmod(s.path("shared"), 0o770|os.ModeSetgid|os.ModeSticky)))

	colleague.has("open", []byte("1"))
	for _, size := range []int{1, 300 << 10} {
		p := make([]byte, size)
		s.fails("AccessDenied", colleague.put("new", p))
		s.fails("AccessDenied", colleague.put("shared/f", p))
		s.ok(colleague.put("shared/d/new", p))
		st := s.stat("shared/d/new")
		s.same([]any{st.Uid, st.Gid, st.Mode & 0o7777, s.stat("shared/d").Mode & 0o7777}, []any{bob, team, 0o660, 0o2770})
	}
	for _, err := range []error{
		second(stranger.get("open")), second(colleague.get("secret")), second(colleague.get("closed/f")), second(colleague.get("closed/missing")),
		colleague.delete("open"), colleague.delete("shared/f"),
		second(colleague.ListObjectsV2(s.Context(), &s3.ListObjectsV2Input{Bucket: &s.bucket, Prefix: new("closed/")})),
		second(colleague.ListObjectsV2(s.Context(), &s3.ListObjectsV2Input{Bucket: &s.bucket})), // else `aws s3 sync --delete` would remove its copy of closed/f
		second(colleague.DeleteObjectTagging(s.Context(), &s3.DeleteObjectTaggingInput{Bucket: &s.bucket, Key: new("open")})),
		second(colleague.CopyObject(s.Context(), &s3.CopyObjectInput{Bucket: &s.bucket, Key: new("shared/copy"), CopySource: new(s.bucket + "/secret")})),
		second(colleague.DeleteBucket(s.Context(), &s3.DeleteBucketInput{Bucket: &s.bucket})),
	} {
		s.fails("AccessDenied", err)
	}
	s.same([]any{colleague.list("s", "", 9), colleague.list("", "/", 9)}, "[[secret shared/d/new shared/f] [closed/ open secret shared/]]")
	page, err := colleague.ListObjectsV2(s.Context(), &s3.ListObjectsV2Input{Bucket: &s.bucket, Prefix: new("secret")})
	s.ok(err)
	s.same(*page.Contents[0].ETag == etagOf([]byte("2")), false) // it would give the byte away
	s.same([]any{slices.Contains(colleague.buckets(), s.bucket), slices.Contains(stranger.buckets(), s.bucket)}, "[true false]")
}

func (s *story) buckets() (names []string) {
	s.Helper()
	all, err := s.ListBuckets(s.Context(), nil)
	s.ok(err)
	for _, b := range all.Buckets {
		names = append(names, *b.Name)
	}
	return names
}

func TestNothingLeadsOut(t *testing.T) {
	s := newStory(t).as("--user", "0", "--group", "0")
	outside := s.in(s.bucket + "-outside")
	outside.write("f", []byte("outside"))
	s.ok(errors.Join(os.Symlink("../"+outside.bucket, s.path("dir")), os.Symlink("/"+outside.bucket+"/f", s.path("file"))))
	for _, key := range []string{"../" + outside.bucket + "/f", "x/../../" + outside.bucket + "/f", "..%2F" + outside.bucket + "%2Ff", "dir/f", "file"} {
		if p, err := s.get(key); err == nil {
			t.Errorf("GET %s has read %q", key, p)
		}
		if _, err := s.CopyObject(s.Context(), &s3.CopyObjectInput{Bucket: &s.bucket, Key: new("copy"), CopySource: new(s.bucket + "/" + key)}); err == nil {
			t.Errorf("%s was copied", key)
		}
		s.same(s.list(key, "", 9), "[]")
		_, _ = s.put(key, []byte("inside")), s.delete(key)
	}
	for _, bucket := range []string{"..", ".", "job-..", "job-"} {
		if _, err := s.in(bucket).get(outside.bucket + "/f"); err == nil {
			t.Errorf("%s is a bucket", bucket)
		}
	}
	outside.has("f", []byte("outside"))
	s.same(outside.names(""), "[f]")
}

// A job's key is for its space alone, counts for the job, and ends with it.
func TestJobs(t *testing.T) {
	s, meta := newStory(t), site.Admin().Meta
	s.ok(second(meta.CreateJob(s.Context(), attr.JobSpec{Name: "4711_2", UID: ada, GID: ada})))
	bound := s.as("--user", fmt.Sprint(ada), "--group", fmt.Sprint(ada), "--job", "4711_2").in("job-4711_2")
	s.ok(bound.put("out/k", make([]byte, 1000)))
	s.in("jobs").has("4711_2/out/k", make([]byte, 1000))
	s.same([]any{bound.buckets(), slices.Contains(s.buckets(), "job-4711_2")}, "[[job-4711_2] true]")
	s.fails("AccessDenied", bound.in(s.bucket).put("k", nil))
	s.fails("AccessDenied", second(bound.in("jobs").get("4711_2/out/k")))
	s.eventually("the job's statistics have the PUT", func() bool {
		loads, err := meta.TopJobs(s.Context(), 0)
		s.ok(err)
		return slices.ContainsFunc(loads, func(l attr.JobLoad) bool {
			return l.Job == "4711_2" && l.UID == ada && l.Op == "write" && l.Bytes == 1000
		})
	})
	s.ok(second(meta.EndJob(s.Context(), "4711_2", 0)))
	s.ok(second(meta.CreateJob(s.Context(), attr.JobSpec{Name: "4711_2", UID: ada, GID: ada})))
	s.eventually("the key has ended", func() bool {
		err := bound.put("k", nil)
		if err == nil {
			t.Fatal("the key has written to the next job of that name")
		}
		return codeOf(err) == "InvalidAccessKeyId"
	})
}

func TestKeys(t *testing.T) {
	s := newStory(t)
	brief := s.as("--user", "root", "--ttl", "1ms")
	s.eventually("the key has expired", func() bool { return codeOf(brief.put("k", nil)) == "InvalidAccessKeyId" })
	for _, args := range [][]string{{"key", "ls"}, {"key", "ls", "--json", "--user", fmt.Sprint(ada)}} {
		if out, code := s.run(args...); code != 0 || !strings.Contains(out, s.key.Access) || strings.Contains(out, s.key.Secret) || strings.Contains(out, brief.key.Access) {
			t.Errorf("%v: exit code %d:\n%s", args, code, out)
		}
	}
	forged := *s
	forged.key.Secret += "x"
	s.fails("SignatureDoesNotMatch", forged.at(site.gateways[0]).put("k", noise(1, 8<<20)))
	for _, want := range []int{0, 4} {
		_, code := s.run("key", "revoke", s.key.Access)
		s.same(code, want)
	}
	s.eventually("the key is refused", func() bool { return codeOf(s.put("k", nil)) == "InvalidAccessKeyId" })

	for line, want := range map[string]string{
		"key create": "--user", "key create --user 1599": "--group", "key create --user 0 --umask 999": "octal", "key create --user 0 --job none": "no space",
		"key create --user 0 --job=": "--job needs", "serve --listen 7070": "HOST:PORT", "serve --tls-cert x": "go together", "serve --listen 127.0.0.1:0 --root /none": "/none",
		"serve --root=": "--root needs", "serve --region=": "--region needs", "serve --metrics 9743": "such as :9743",
	} {
		if out, code := s.run(strings.Fields(line)...); code == 0 || !strings.Contains(out, want) {
			t.Errorf("%s: exit code %d: %s", line, code, out)
		}
	}
}

// A key whose secret nobody got does not stay.
func TestKeyOnAFullDisk(t *testing.T) {
	s, root := newStory(t), newRoot()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	s.ok(err)
	defer full.Close()
	root.SetArgs([]string{"--config", site.config, "key", "create", "--user", "0", "--comment", "unseen"})
	root.SetOut(full)
	root.SetErr(io.Discard)
	s.same(cli.Execute(s.Context(), root), 1)
	out, code := s.run("key", "ls")
	s.same([]any{code, strings.Contains(out, "unseen")}, "[0 false]")
}

// A compute node's cluster key can neither read the users' keys nor make one.
func TestClientsCannotReadKeys(t *testing.T) {
	s, cfg := newStory(t), site.ClientConfig()
	id, err := config.ReadKey(cfg.KeyFile)
	s.ok(err)
	id, _, err = id.Add("client", s.key.Created)
	s.ok(errors.Join(err, id.Replace(cfg.KeyFile), site.WatchKeys()))
	cfg.KeyFile = filepath.Join(t.TempDir(), "client.key")
	s.ok(id.WithRole("client").Write(cfg.KeyFile))
	path, err := config.WriteClient(t.TempDir(), cfg)
	s.ok(err)
	s.eventually("the replica knows the client's key", func() bool {
		out, code := s.runWith(path, "key", "ls")
		return code != 0 && strings.Contains(out, "no member's key")
	})
}
