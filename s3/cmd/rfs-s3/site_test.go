package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/md5"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"

	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/host/hosttest"
	"rfs/mount"
	"rfs/mount/mounttest"
	"rfs/node"
	"rfs/s3/internal/keys"
)

// The tests run the AWS SDK against gateways, which are processes of their own, and look at the same files through a
// mount. They take turns: a process must not fork while it has a file of its own mount open.

const asProgram = "RFS_S3_TEST_PROGRAM"

// site is what the tests share. It is nil where they cannot mount, or act for other users.
var site *cluster

type cluster struct {
	*node.DevCluster
	config, mount string
	gateways      [2]*process
}

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
	}
	if hosttest.RootMounts() != nil {
		os.Exit(m.Run())
	}
	if err := withSite(m); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func withSite(m *testing.M) (err error) {
	dir, err := os.MkdirTemp(mounttest.FastDir(), "s3")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	ctx := context.Background()
	site = &cluster{mount: filepath.Join(dir, "mnt")}
	if site.DevCluster, err = node.Dev(ctx, node.DevOptions{Dir: filepath.Join(dir, "c"), Replicas: 1, Targets: 6, Capacity: 1 << 30}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, site.Close()) }()
	if site.config, err = config.WriteClient(dir, site.ClientConfig()); err != nil {
		return err
	}
	for i := range site.gateways {
		if site.gateways[i], err = serve("--domain", "s3.test"); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, site.gateways[i].stop()) }()
	}
	if err := os.Mkdir(site.mount, 0o755); err != nil {
		return err
	}
	unmount, err := mountSite(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unmount()) }()
	if err := os.Chmod(site.mount, 0o777|os.ModeSticky); err != nil {
		return err
	}
	syscall.Umask(0o022)
	if m.Run() != 0 {
		return errors.New("tests have failed")
	}
	return nil
}

// mountSite mounts the cluster at site.mount, with a session of its own.
func mountSite(ctx context.Context) (unmount func() error, _ error) {
	log := slog.New(slog.DiscardHandler)
	c, err := node.Connect(site.ClientConfig(), log)
	if err != nil {
		return nil, err
	}
	fs, err := c.Files(ctx)
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	m, err := mount.Mount(mount.Config{FS: fs, Alone: true, Point: site.mount, Source: "rfs:dev", Options: mount.DefaultOptions(os.Geteuid() == 0), Log: log})
	if err != nil {
		return nil, errors.Join(err, fs.Close(ctx), c.Close())
	}
	return func() error { return errors.Join(m.Unmount(ctx), fs.Close(ctx), c.Close()) }, nil
}

// A process is a gateway.
type process struct {
	*exec.Cmd
	url string
}

func serve(flags ...string) (*process, error) {
	p := &process{Cmd: exec.Command(os.Args[0], append([]string{"serve", "--config", site.config, "--listen", "127.0.0.1:0"}, flags...)...)}
	p.Env, p.Stderr, p.SysProcAttr = append(os.Environ(), asProgram+"=1"), os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := p.StdoutPipe()
	if err == nil {
		err = p.Start()
	}
	if err == nil {
		_, err = fmt.Fscanf(bufio.NewReader(out), "serving %s\n", &p.url)
	}
	return p, err
}

// stop ends a gateway. It fails if that has seen a data race.
func (p *process) stop() error { return errors.Join(p.Process.Signal(syscall.SIGTERM), p.Wait()) }

// A story is a test with a bucket of a user.
type story struct {
	*testing.T
	*s3.Client
	key    keys.Key
	bucket string
}

const ada, bob, team = 1501, 1502, 1600

func newStory(t *testing.T) *story {
	if site == nil {
		t.Skip("the test takes root and FUSE")
	}
	s := (&story{T: t, bucket: strings.ToLower(t.Name())}).as("--user", fmt.Sprint(ada), "--group", fmt.Sprint(ada, ",", team))
	s.ok(second(s.CreateBucket(s.Context(), &s3.CreateBucketInput{Bucket: &s.bucket})))
	return s
}

// run runs a command, and returns its output and exit code.
func (s *story) run(args ...string) (string, int) { return s.runWith(site.config, args...) }

func (s *story) runWith(config string, args ...string) (string, int) {
	root, out := newRoot(), new(bytes.Buffer)
	root.SetArgs(slices.Concat([]string{"--config", config}, args))
	root.SetOut(out)
	root.SetErr(out)
	code := cli.Execute(s.Context(), root)
	return out.String(), code
}

// as returns the story with a new key.
func (s *story) as(flags ...string) *story {
	s.Helper()
	next := &story{T: s.T, bucket: s.bucket}
	if out, code := s.run(append([]string{"key", "create", "--json"}, flags...)...); code != 0 || json.Unmarshal([]byte(out), &next.key) != nil {
		s.Fatalf("key create: exit code %d: %s", code, out)
	}
	return next.at(site.gateways[0])
}

// at returns the story with another gateway.
func (s *story) at(p *process, more ...func(*s3.Options)) *story {
	next := *s
	next.Client = s3.New(s3.Options{
		Region: "us-east-1", BaseEndpoint: &p.url, UsePathStyle: true, Retryer: aws.NopRetryer{}, HTTPClient: direct,
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: s.key.Access, SecretAccessKey: s.key.Secret}, nil
		}),
	}, more...)
	return &next
}

var direct = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 32}}

// own returns the story with a gateway of its own.
func (s *story) own(flags ...string) (*story, *process) {
	p, err := serve(flags...)
	s.ok(err)
	s.Cleanup(func() {
		if p.ProcessState == nil {
			s.ok(p.stop())
		}
	})
	return s.at(p), p
}

func (s *story) in(bucket string) *story {
	next := *s
	next.bucket = bucket
	return &next
}

func second[T any](_ T, err error) error { return err }

func (s *story) ok(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func codeOf(err error) string {
	if x, ok := errors.AsType[smithy.APIError](err); ok {
		return x.ErrorCode()
	}
	return fmt.Sprint(err)
}

func (s *story) fails(code string, err error) {
	s.Helper()
	if codeOf(err) != code {
		s.Errorf("got %v, want %s", err, code)
	}
}

func (s *story) same(got, want any) {
	s.Helper()
	if g, w := fmt.Sprint(got), fmt.Sprint(want); g != w {
		s.Errorf("got %.300s, want %.300s", g, w)
	}
}

// eventually waits until a condition holds.
func (s *story) eventually(what string, holds func() bool) {
	s.Helper()
	for end := time.Now().Add(2 * time.Minute); !holds(); <-time.After(20 * time.Millisecond) {
		if time.Now().After(end) {
			s.Fatal("waited 2 minutes until", what)
		}
	}
}

// path returns where the mount has a key.
func (s *story) path(key string) string { return filepath.Join(site.mount, s.bucket, key) }

func (s *story) stat(key string) *syscall.Stat_t {
	s.Helper()
	st := new(syscall.Stat_t)
	s.ok(syscall.Lstat(s.path(key), st))
	return st
}

// names returns the names that the mount has in a directory.
func (s *story) names(dir string) (names []string) {
	s.Helper()
	all, err := os.ReadDir(s.path(dir))
	s.ok(err)
	for _, e := range all {
		names = append(names, e.Name())
	}
	return names
}

// write makes a file of the story's user through the mount.
func (s *story) write(key string, p []byte) {
	s.Helper()
	s.ok(errors.Join(os.MkdirAll(filepath.Dir(s.path(key)), 0o755), os.WriteFile(s.path(key), p, 0o644), os.Chown(s.path(key), int(s.key.UID), int(s.key.GID))))
}

func (s *story) put(key string, p []byte, more ...func(*s3.PutObjectInput)) error {
	in := &s3.PutObjectInput{Bucket: &s.bucket, Key: &key, Body: bytes.NewReader(p)}
	for _, change := range more {
		change(in)
	}
	return second(s.PutObject(s.Context(), in))
}

func (s *story) get(key string, more ...func(*s3.GetObjectInput)) ([]byte, error) {
	in := &s3.GetObjectInput{Bucket: &s.bucket, Key: &key}
	for _, change := range more {
		change(in)
	}
	out, err := s.GetObject(s.Context(), in)
	if err != nil {
		return nil, err
	}
	defer out.Body.Close()
	return io.ReadAll(out.Body)
}

func (s *story) head(key string) *s3.HeadObjectOutput {
	s.Helper()
	out, err := s.HeadObject(s.Context(), &s3.HeadObjectInput{Bucket: &s.bucket, Key: &key, ChecksumMode: types.ChecksumModeEnabled})
	s.ok(err)
	return out
}

func (s *story) delete(key string) error {
	return second(s.DeleteObject(s.Context(), &s3.DeleteObjectInput{Bucket: &s.bucket, Key: &key}))
}

// has checks the bytes of a key by S3 and through the mount.
func (s *story) has(key string, want []byte) {
	s.Helper()
	got, err := s.get(key)
	file, other := os.ReadFile(s.path(key))
	if s.ok(errors.Join(err, other)); !bytes.Equal(got, want) || !bytes.Equal(file, want) {
		s.Errorf("%s: the object of %d bytes or the file of %d differs from the %d that were written", key, len(got), len(file), len(want))
	}
}

// list returns the keys and common prefixes of all pages.
func (s *story) list(prefix, delimiter string, most int32) (all []string) {
	s.Helper()
	pages := s3.NewListObjectsV2Paginator(s.Client, &s3.ListObjectsV2Input{Bucket: &s.bucket, Prefix: &prefix, Delimiter: &delimiter, MaxKeys: &most})
	for pages.HasMorePages() {
		page, err := pages.NextPage(s.Context())
		s.ok(err)
		all = append(all, keysOf(page.Contents, page.CommonPrefixes)...)
	}
	return all
}

// keysOf merges the two lists of a page. It leaves each in its order.
func keysOf(objects []types.Object, prefixes []types.CommonPrefix) (all []string) {
	for len(objects)+len(prefixes) > 0 {
		if len(prefixes) == 0 || len(objects) > 0 && *objects[0].Key < *prefixes[0].Prefix {
			all, objects = append(all, *objects[0].Key), objects[1:]
		} else {
			all, prefixes = append(all, *prefixes[0].Prefix), prefixes[1:]
		}
	}
	return all
}

func noise(seed byte, n int) []byte {
	p := make([]byte, n)
	rand.NewChaCha8([32]byte{seed}).Read(p)
	return p
}

func etagOf(p []byte) string { return fmt.Sprintf(`"%x"`, md5.Sum(p)) }
