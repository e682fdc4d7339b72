package command

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"rfs/bench/internal/s3load"
	"rfs/internal/cli"
)

// fakeS3 serves a bucket "kept" with one object. spoil may change the body of each answer to a GET. At the end nothing
// else must be left.
func fakeS3(t *testing.T, spoil func(r *http.Request, body []byte) []byte) (url string) {
	t.Setenv("AWS_ACCESS_KEY_ID", "key")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	t.Setenv("AWS_REGION", "us-east-1")
	store := s3mem.New()
	store.CreateBucket("kept")
	store.PutObject("kept", "mine", nil, strings.NewReader("x"), 1, nil)
	fake := gofakes3.New(store).Server()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if spoil == nil || r.Method != "GET" {
			fake.ServeHTTP(w, r)
			return
		}
		answer := httptest.NewRecorder()
		fake.ServeHTTP(answer, r)
		w.Header()["Content-Length"] = answer.Header()["Content-Length"]
		w.Write(spoil(r, answer.Body.Bytes()))
	}))
	t.Cleanup(func() {
		server.Close()
		buckets, _ := store.ListBuckets()
		objects, _ := store.ListBucket("kept", nil, gofakes3.ListBucketPage{})
		if len(buckets) != 1 || len(objects.Contents) != 1 || objects.Contents[0].Key != "mine" {
			t.Errorf("%d buckets are left, and %d objects in the old one", len(buckets), len(objects.Contents))
		}
	})
	return server.URL
}

func s3Bench(t *testing.T, args ...string) (code int, out, errs string) {
	var stdout, stderr bytes.Buffer
	root := newRoot()
	root.SetOut(&stdout)
	root.SetErr(&stderr)
	root.SetArgs(append([]string{"s3", "--large", "2", "--small", "20", "--rounds", "1", "--limit", "1h"}, args...))
	return cli.Execute(t.Context(), root), stdout.String(), stderr.String()
}

func TestS3RunsEachJob(t *testing.T) {
	code, out, errs := s3Bench(t, "--endpoint", fakeS3(t, nil), "--keys", "1001", "--json")
	var list []s3load.Measurement
	if err := json.Unmarshal([]byte(out), &list); code != 0 || err != nil {
		t.Fatalf("exit %d, %v: %s", code, err, errs)
	}
	var ops []int
	for _, m := range list {
		ops = append(ops, m.Ops)
	}
	if !slices.Equal(ops, []int{2, 2, 20, 20, 20, 20, 1001}) || list[1].Bytes != 20<<20 {
		t.Errorf("%+v", list)
	}
}

func TestS3RunsChosenJobsInAnOldBucket(t *testing.T) {
	code, out, errs := s3Bench(t, "--endpoint", fakeS3(t, nil), "--bucket", "kept", "--jobs", "HEAD", "--markdown")
	if code != 0 || strings.Count(out, "\n") != 3 || !strings.Contains(out, "| HEAD 10 KiB |") {
		t.Errorf("exit %d: %s%s", code, out, errs)
	}
}

func TestS3FindsWrongAnswers(t *testing.T) {
	lastByte := func(r *http.Request, body []byte) []byte {
		if r.URL.RawQuery == "" {
			body[len(body)-1]++
		}
		return body
	}
	lostKey := func(r *http.Request, body []byte) []byte {
		if strings.Contains(r.URL.RawQuery, "listed") {
			return bytes.Replace(body, []byte("000000003<"), []byte("000000004<"), 1)
		}
		return body
	}
	for job, c := range map[string]struct {
		spoil func(*http.Request, []byte) []byte
		want  string
	}{"GET 10 MiB": {lastByte, "are not those that were put"}, "GET 10 KiB": {lastByte, "are not those that were put"}, "LIST": {lostKey, "000000003 belongs"}} {
		if code, _, errs := s3Bench(t, "--endpoint", fakeS3(t, c.spoil), "--keys", "5", "--jobs", job); code == 0 || !strings.Contains(errs, c.want) {
			t.Errorf("%s: exit %d: %s", job, code, errs)
		}
	}
}

func TestS3RefusesBadFlags(t *testing.T) {
	url := fakeS3(t, nil)
	for want, args := range map[string][]string{
		"want http://":     {"--endpoint", url + "/kept"},
		"needs --endpoint": {"--bucket", "kept"},
		"without a path":   {"--endpoint", url, "--bucket", "kept/dir"},
		"404":              {"--endpoint", url, "--bucket", "missing"},
		"the jobs are":     {"--endpoint", url, "--jobs", "POST"},
		"no system":        {"--only", "nothing"},
		"above 0":          {"--endpoint", url, "--concurrency", "0"},
	} {
		if code, _, errs := s3Bench(t, args...); code == 0 || !strings.Contains(errs, want) {
			t.Errorf("%q: exit %d: %s", args, code, errs)
		}
	}
}
