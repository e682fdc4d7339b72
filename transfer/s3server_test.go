package transfer

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"rfs/internal/tree/access"
)

// startMinIO is newS3 with a real server, in another region than the environment says. It needs the program minio in PATH.
func startMinIO(t *testing.T) {
	if _, err := exec.LookPath("minio"); err != nil {
		t.Skip("needs the program minio")
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	ok(t, err)
	address, dir := l.Addr().String(), t.TempDir()
	l.Close()
	c := exec.CommandContext(t.Context(), "minio", "server", "--address", address, filepath.Join(dir, "data"))
	c.Env = []string{"HOME=" + dir, "MINIO_ROOT_USER=tester", "MINIO_ROOT_PASSWORD=not-a-secret", "MINIO_SITE_REGION=eu-north-1", "MINIO_UPDATE=off", "MINIO_BROWSER=off"}
	out, err := c.StdoutPipe()
	ok(t, err)
	c.Stderr = c.Stdout
	ok(t, c.Start())
	t.Cleanup(func() { c.Wait() })
	for lines := bufio.NewScanner(out); lines.Scan() && !strings.Contains(lines.Text(), "API: "); {
		t.Log(lines.Text())
	}
	go io.Copy(io.Discard, out)
	client, err := minio.New(address, &minio.Options{Creds: credentials.NewStaticV4("tester", "not-a-secret", ""), Region: "eu-north-1"})
	ok(t, err)
	ok(t, client.MakeBucket(t.Context(), "results", minio.MakeBucketOptions{Region: "eu-north-1"}))
	for name, v := range map[string]string{"AWS_ENDPOINT_URL_S3": "http://" + address, "AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": "not-a-secret",
		"AWS_REGION": "us-west-2", "AWS_SESSION_TOKEN": ""} {
		t.Setenv(name, v)
	}
}

// intercept puts a proxy before the server of the environment. It passes on the requests that answer does not answer itself.
func intercept(t *testing.T, answer func(http.ResponseWriter, *http.Request) bool) {
	address := os.Getenv("AWS_ENDPOINT_URL_S3")
	if address == "" {
		address = os.Getenv("AWS_ENDPOINT_URL")
	}
	server, err := url.Parse(address)
	ok(t, err)
	pass := httputil.NewSingleHostReverseProxy(server)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !answer(w, r) {
			pass.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(proxy.Close)
	t.Setenv("AWS_ENDPOINT_URL_S3", proxy.URL)
}

func TestS3Servers(t *testing.T) {
	for name, start := range map[string]func(*testing.T){"fake": func(t *testing.T) { newS3(t) }, "MinIO": startMinIO} {
		t.Run(name, func(t *testing.T) {
			start(t)
			t.Run("there and back", s3ThereAndBack)
			t.Run("objects of s3fs", s3OfS3fs)
			t.Run("interruptions", s3Interruptions)
		})
	}
}

func s3ThereAndBack(t *testing.T) {
	from, back := sourceTree(t), t.TempDir()
	for _, name := range []string{"hard", "sparse", "big"} {
		ok(t, os.Remove(filepath.Join(from, name)))
	}
	ok(t, os.WriteFile(filepath.Join(from, "a b+c%20é?#"), []byte("odd"), 0o600))
	out := Staging{From: from, To: "s3://results/tree", Manifest: filepath.Join(t.TempDir(), "manifest")}
	if r, err := out.Run(t.Context()); len(r.Failed) != 1 || !strings.Contains(err.Error(), "UTF-8") {
		t.Fatalf("a name that is no key: %+v, %v", r, err)
	}
	ok(t, os.Remove(filepath.Join(from, "odd \xff\n<name>")))
	in := Staging{From: out.To, To: back}
	for i, s := range []Staging{out, out, in, in} {
		if r, err := s.Run(t.Context()); err != nil || !r.Sealed || i != 2 && r.Same < 22 {
			t.Fatalf("run %d: %+v, %v", i, r, err)
		}
	}
	compareTrees(t, back, from)

	out.From, out.To, in.From = t.TempDir(), "s3://results/empty", "s3://results/empty"
	for _, s := range []Staging{out, in} {
		_, err := s.Run(t.Context())
		ok(t, err)
	}
}

// The metadata here is what s3fs 1.90 stores in MinIO.
func s3OfS3fs(t *testing.T) {
	from, back := t.TempDir(), t.TempDir()
	ok(t, errors.Join(os.Mkdir(from+"/ours", 0o700), syscall.Chmod(from+"/ours", 0o1750)))
	_, err := (&Staging{From: from, To: "s3://results/s3fs", Manifest: t.TempDir() + "/manifest"}).Run(t.Context())
	ok(t, err)
	b, err := openBucket(t.Context(), "s3://results/s3fs")
	ok(t, err)
	ours, err := b.client.StatObject(t.Context(), b.name, "s3fs/ours/", minio.StatObjectOptions{})
	if mode, _ := strconv.ParseUint(ours.UserMetadata["Mode"], 0, 32); err != nil || mode != 0o1750 { // as s3fs reads it
		t.Errorf("a directory of mode 1750 has the metadata %v: %v", ours.UserMetadata, err)
	}

	objects := []struct {
		key, bytes, mode, sum string
		want                  uint32
	}{
		{"d/", "", "17896", "", syscall.S_IFDIR | 0o2750},
		{"d/x", "y", "33256", "", syscall.S_IFREG | 0o750},
		{"link", "d/x", "41471", "", syscall.S_IFLNK | 0o777},
		{"pipe", "", "4516", "", syscall.S_IFREG | 0o644},
		{"changed", "new bytes", "0640", strings.Repeat("0", 64), syscall.S_IFREG | 0o640},
	}
	for _, o := range objects {
		meta := map[string]string{"mode": o.mode, "mtime": "1577934245.012000000", "ctime": "1577934246", "sha256": o.sum}
		_, err := b.client.PutObject(t.Context(), b.name, b.prefix+o.key, strings.NewReader(o.bytes), int64(len(o.bytes)), "", "",
			minio.PutObjectOptions{UserMetadata: meta, DisableContentSha256: true})
		ok(t, err)
	}
	_, err = (&Staging{From: "s3://results/s3fs", To: back}).Run(t.Context())
	ok(t, err)
	for _, o := range objects {
		info, err := os.Lstat(filepath.Join(back, o.key))
		if ok(t, err); access.StatOf(info).Mode != o.want || info.ModTime().UnixMilli() != 1577934245012 {
			t.Errorf("%s has the mode %o, want %o, and the mtime %v", o.key, access.StatOf(info).Mode, o.want, info.ModTime())
		}
	}
}

func s3Interruptions(t *testing.T) {
	var gets atomic.Int64
	intercept(t, func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, "/large/f") {
			gets.Add(1)
		}
		return false
	})
	from, back := t.TempDir(), t.TempDir()
	data := bytes.Repeat([]byte("0123456789a"), partSize/10)
	ok(t, os.WriteFile(from+"/f", data, 0o600))
	interrupt := func(s Staging) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		s.Moved = func(int, int64) { stop() }
		if _, err := s.Run(ctx); !errors.Is(err, context.Canceled) {
			t.Fatalf("an interrupted staging returns %v", err)
		}
	}
	out := Staging{From: from, To: "s3://results/large", Manifest: filepath.Join(t.TempDir(), "manifest")}
	interrupt(out)
	b, err := openBucket(t.Context(), out.To)
	ok(t, err)
	if left, err := b.client.ListMultipartUploads(t.Context(), b.name, "large/f", "", "", "", 10); err != nil || len(left.Uploads) > 0 {
		t.Errorf("an interrupted upload leaves %+v, %v", left.Uploads, err)
	}
	_, err = out.Run(t.Context())
	ok(t, err)

	in := Staging{From: out.To, To: back}
	interrupt(in)
	r, err := in.Run(t.Context())
	if err != nil || r.Resumed != chunk || gets.Load() != 2 || !bytes.Equal(read(t, back+"/f"), data) {
		t.Errorf("a resumed download: %+v, %v; %d GETs for both tries", r, err, gets.Load())
	}
}

// Amazon answers 301 to a request that is signed for another region, and names the right one.
func TestS3BucketInAnotherRegion(t *testing.T) {
	uploads := newS3(t)
	intercept(t, func(w http.ResponseWriter, r *http.Request) bool {
		if strings.Contains(r.Header.Get("Authorization"), "/eu-north-1/") {
			return false
		}
		w.Header().Set("X-Amz-Bucket-Region", "eu-north-1")
		w.WriteHeader(http.StatusMovedPermanently)
		return true
	})
	from := t.TempDir()
	ok(t, os.WriteFile(from+"/f", []byte("x"), 0o600))
	if _, err := (&Staging{From: from, To: "s3://results", Manifest: filepath.Join(t.TempDir(), "manifest")}).Run(t.Context()); err != nil || uploads.Load() != 1 {
		t.Errorf("%d uploads, %v", uploads.Load(), err)
	}
}

func TestS3ModesOfOtherPrograms(t *testing.T) {
	const file, dir, link = syscall.S_IFREG, syscall.S_IFDIR, syscall.S_IFLNK
	for _, c := range []struct {
		text string
		want uint32
	}{
		{"0640", file | 0o640}, {"4755", file | 0o755}, {"2750", dir | 0o2750},
		{"33188", file | 0o644}, {"33261", file | 0o755}, {"33152", file | 0o600}, {"16877", dir | 0o755}, {"41471", link | 0o777},
		{"100600", file | 0o600}, {"40750", dir | 0o750}, {"120777", link | 0o777},
		{"", file | 0o644}, {"rw", file | 0o644}, {"99999999999", file | 0o644}, {"493", dir | 0o755},
	} {
		if have := parseMode(c.text, c.want&syscall.S_IFMT == dir); have != c.want {
			t.Errorf("mode %q is %o, want %o", c.text, have, c.want)
		}
	}
}
