package transfer

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"rfs"
)

// newS3 starts a server for S3 with an empty bucket, to which the environment leads.
func newS3(t *testing.T) (uploads *atomic.Int64) {
	backend := s3mem.New()
	ok(t, backend.CreateBucket("results"))
	s3 := gofakes3.New(backend).Server()
	uploads = new(atomic.Int64)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut {
			uploads.Add(1)
		}
		s3.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	for name, v := range map[string]string{"AWS_ENDPOINT_URL": server.URL, "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret",
		"AWS_REGION": "us-east-1", "AWS_ENDPOINT_URL_S3": "", "AWS_SESSION_TOKEN": ""} {
		t.Setenv(name, v)
	}
	return uploads
}

// A tree that goes to S3 and comes back has the same files, with their modes and mtimes.
func TestStagingToS3AndBack(t *testing.T) {
	uploads := newS3(t)
	from, back := sourceTree(t), t.TempDir()
	for _, name := range []string{"odd \xff\n<name>"} { // keys are in UTF-8
		ok(t, os.RemoveAll(filepath.Join(from, name)))
	}
	out := Staging{From: from, To: "s3://results/run7/", Manifest: filepath.Join(t.TempDir(), "manifest")}
	r, err := out.Run(t.Context())
	ok(t, err)
	if r.Files != 24 || !r.Sealed { // both names of the hard-linked file
		t.Errorf("result %+v, want 24 files and sealed", r)
	}
	first := uploads.Load()
	in := Staging{From: "s3://results/run7", To: back}
	_, err = in.Run(t.Context())
	ok(t, err)
	have := strings.Join(describe(t, back), "\n")
	for _, l := range describe(t, from) {
		if strings.Contains(l, " bytes, ") && !strings.Contains(have, strings.Replace(l, " 2 names,", " 1 names,", 1)) {
			t.Errorf("the copy lacks %s", l)
		}
	}
	one := t.TempDir()
	_, err = (&Staging{From: "s3://results/run7/a/f03", To: one}).Run(t.Context())
	ok(t, err)
	if string(read(t, filepath.Join(one, "f03"))) != string(read(t, filepath.Join(from, "a/f03"))) {
		t.Error("a single object differs")
	}
	if _, err := (&Staging{From: "s3://results/run8", To: one}).Run(t.Context()); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("a source that is not there: %v", err)
	}
	if first == 0 {
		t.Error("nothing was uploaded")
	}
}

// Server and region can be in the configuration that other programs for S3 have.
func TestStagingToTheServerOfTheConfiguration(t *testing.T) {
	uploads := newS3(t)
	config := filepath.Join(t.TempDir(), "config")
	ok(t, os.WriteFile(config, []byte("[default]\nendpoint_url = http://127.0.0.1:1\n[profile site]\nregion = here\nendpoint_url = "+os.Getenv("AWS_ENDPOINT_URL")+"\n"), 0o600))
	for name, v := range map[string]string{"AWS_CONFIG_FILE": config, "AWS_PROFILE": "site", "AWS_ENDPOINT_URL": "", "AWS_REGION": ""} {
		t.Setenv(name, v)
	}
	from := t.TempDir()
	ok(t, os.WriteFile(filepath.Join(from, "f"), []byte("x"), 0o600))
	_, err := (&Staging{From: from, To: "s3://results", Manifest: filepath.Join(t.TempDir(), "manifest")}).Run(t.Context())
	ok(t, err)
	if uploads.Load() != 1 {
		t.Errorf("%d uploads", uploads.Load())
	}
}

func TestStagingS3Addresses(t *testing.T) {
	newS3(t)
	dir := t.TempDir()
	for _, s := range []Staging{
		{From: dir, To: "s3://"},
		{From: dir, To: "s3://results/x"}, // without a manifest
		{From: "s3://results/a", To: "s3://results/b", Manifest: filepath.Join(dir, "m")},
	} {
		if _, err := s.Run(t.Context()); !errors.Is(err, rfs.ErrInvalid) {
			t.Errorf("from %s to %s: %v", s.From, s.To, err)
		}
	}
	if _, err := (&Staging{From: "s3://nowhere/x", To: dir}).Run(t.Context()); err == nil || !strings.Contains(err.Error(), "bucket") {
		t.Errorf("a bucket that is not there: %v", err)
	}
}
