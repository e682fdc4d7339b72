package main

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"rfs/cmd/internal/staging"
)

// A job stages its results out to S3, and the next job stages them in.
func TestStagingWithS3(t *testing.T) {
	backend := s3mem.New()
	if err := backend.CreateBucket("results"); err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(gofakes3.New(backend).Server())
	defer server.Close()
	space := t.TempDir()
	for name, v := range map[string]string{staging.JobDir: space, staging.CopierEnv: "1", "AWS_ENDPOINT_URL": server.URL, "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_REGION": "us-east-1"} {
		t.Setenv(name, v)
	}
	if err := os.MkdirAll(filepath.Join(space, "run/a"), 0o755); err != nil {
		t.Fatal(err)
	}
	text := strings.Repeat("result\n", 1000)
	if err := os.WriteFile(filepath.Join(space, "run/a/f"), []byte(text), 0o640); err != nil {
		t.Fatal(err)
	}
	s := &story{t: t}
	s.fails(2, "--manifest", "job", "stage-out", "1", "run", "s3://results/run")
	s.must("job", "stage-out", "1", "run", "s3://results/run", "--manifest", filepath.Join(t.TempDir(), "manifest"))
	s.must("job", "stage-in", "2", "s3://results/run", "input")
	if b, err := os.ReadFile(filepath.Join(space, "input/a/f")); err != nil || string(b) != text {
		t.Errorf("%d bytes came back, %v", len(b), err)
	}
	s.fails(4, "nothing: no such file", "job", "stage-out", "1", "nothing", t.TempDir())
}
