package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha1"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"mime/multipart"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"rfs"
	"rfs/raftmeta/attr"
)

// send sends a request without the SDK, and returns the status and the body.
func (s *story) send(method, url string, body []byte) (int, string) {
	s.Helper()
	req, err := http.NewRequestWithContext(s.Context(), method, url, bytes.NewReader(body))
	s.ok(err)
	rep, err := direct.Do(req)
	s.ok(err)
	defer rep.Body.Close()
	text, err := io.ReadAll(rep.Body)
	s.ok(err)
	return rep.StatusCode, string(text)
}

func (s *story) presignedPut(key string) string {
	req, err := s3.NewPresignClient(s.Client).PresignPutObject(s.Context(), &s3.PutObjectInput{Bucket: &s.bucket, Key: &key})
	s.ok(err)
	return req.URL
}

func TestPresignedAndAnonymous(t *testing.T) {
	s := newStory(t)
	s.same(fmt.Sprint(s.send("PUT", s.presignedPut("a b"), []byte("bytes"))), "200")
	get, err := s3.NewPresignClient(s.Client).PresignGetObject(s.Context(), &s3.GetObjectInput{Bucket: &s.bucket, Key: new("a b")})
	s.ok(err)
	s.same(fmt.Sprint(s.send("GET", get.URL, nil)), "200bytes")
	s.ok(os.Chmod(s.path(""), 0o777))
	plain, _, _ := strings.Cut(get.URL, "?")
	for _, c := range [][2]string{{"PUT", get.URL}, {"GET", plain}, {"PUT", plain}, {"DELETE", plain}, {"GET", site.gateways[0].url + "/" + s.bucket}, {"GET", site.gateways[0].url}} {
		status, _ := s.send(c[0], c[1], nil)
		s.same([]any{c, status}, []any{c, http.StatusForbidden})
	}
	s.has("a b", []byte("bytes"))
}

// A URL of signature version 2 allows the one request that was signed.
func TestPresignedWithVersion2(t *testing.T) {
	s, p := newStory(t), noise(1, 1<<20)
	presign := func(secret, method, key string, query url.Values) string {
		c, err := minio.New(strings.TrimPrefix(site.gateways[0].url, "http://"), &minio.Options{Creds: credentials.NewStaticV2(s.key.Access, secret, ""), Region: "us-east-1"})
		s.ok(err)
		u, err := c.Presign(s.Context(), method, s.bucket, key, time.Hour, query)
		s.ok(err)
		return u.String()
	}
	put, get := presign(s.key.Secret, "PUT", "a b/c+d", nil), presign(s.key.Secret, "GET", "a b/c+d", url.Values{"response-content-type": {"text/plain"}})
	for _, body := range [][]byte{nil, p, []byte("bytes")} {
		s.same(fmt.Sprint(s.send("PUT", put, body)), "200")
		s.has("a b/c+d", body)
	}
	s.same(fmt.Sprint(s.send("GET", get, nil)), "200bytes")
	s.ok(s.put("other", p))
	past := hmac.New(sha1.New, []byte(s.key.Secret))
	fmt.Fprintf(past, "GET\n\n\n1\n/%s/other", s.bucket)
	expired := url.Values{"AWSAccessKeyId": {s.key.Access}, "Expires": {"1"}, "Signature": {base64.StdEncoding.EncodeToString(past.Sum(nil))}}
	for _, c := range [][3]string{
		{"DELETE", put, "SignatureDoesNotMatch"},
		{"GET", strings.Replace(get, "a%20b/c%2Bd", "other", 1), "SignatureDoesNotMatch"},
		{"GET", strings.Replace(get, "Expires=", "Expires=1", 1), "SignatureDoesNotMatch"},
		{"GET", presign("wrong", "GET", "other", nil), "SignatureDoesNotMatch"},
		{"PUT", put + "&tagging", "SignatureDoesNotMatch"},
		{"PUT", put + "&x-amz-copy-source=" + s.bucket + "/other", "SignatureDoesNotMatch"},
		{"GET", get + "&attributes", "InvalidRequest"},
		{"GET", strings.Replace(get, s.key.Access, "NOBODY", 1), "InvalidAccessKeyId"},
		{"GET", site.gateways[0].url + "/" + s.bucket + "/other?" + expired.Encode(), "AccessDenied"},
	} {
		if _, text := s.send(c[0], c[1], nil); !strings.Contains(text, "<Code>"+c[2]+"<") {
			t.Errorf("%v: got %.200q", c, text)
		}
	}
	s.has("a b/c+d", []byte("bytes"))

	req, err := http.NewRequestWithContext(s.Context(), "GET", strings.Replace(get, "/"+s.bucket, "", 1), nil)
	s.ok(err)
	for bucket, want := range map[string]int{s.bucket: http.StatusOK, "other": http.StatusForbidden} {
		req.Host = bucket + ".s3.test"
		rep, err := direct.Do(req)
		s.ok(err)
		s.ok(rep.Body.Close())
		s.same(rep.StatusCode, want)
	}
	s.ok(os.Chmod(s.path("a b/c+d"), 0))
	status, _ := s.send("GET", get, nil)
	s.same(status, http.StatusForbidden)
	s.same(fmt.Sprint(s.send("DELETE", presign(s.key.Secret, "DELETE", "a b/c+d", nil), nil)), "204")
	s.same(s.names(""), "[other]")
}

// A client that signs its headers with version 2 learns which version it needs.
func TestHeadersOfVersion2(t *testing.T) {
	s := newStory(t)
	c, err := minio.NewCore(strings.TrimPrefix(site.gateways[0].url, "http://"), &minio.Options{Creds: credentials.NewStaticV2(s.key.Access, s.key.Secret, ""), Region: "us-east-1"})
	s.ok(err)
	if _, err := c.ListBuckets(s.Context()); !strings.Contains(fmt.Sprint(err), "AWS4-HMAC-SHA256") {
		t.Errorf("got %v", err)
	}
}

// A form of a browser can put what its signed policy allows.
func TestForms(t *testing.T) {
	s, p := newStory(t), noise(1, 3<<20)
	for key, want := range map[string]int{"d/k": http.StatusNoContent, "other": http.StatusForbidden, "d/${filename}": http.StatusNotImplemented} {
		signed, err := s3.NewPresignClient(s.Client).PresignPostObject(s.Context(), &s3.PutObjectInput{Bucket: &s.bucket, Key: new("d/" + path.Base(key))})
		s.ok(err)
		var body bytes.Buffer
		form := multipart.NewWriter(&body)
		signed.Values["key"] = key
		for name, value := range signed.Values {
			s.ok(form.WriteField(name, value))
		}
		file, _ := form.CreateFormFile("file", "name")
		s.ok(errors.Join(second(file.Write(p)), form.Close()))
		answer, err := http.Post(signed.URL, form.FormDataContentType(), &body)
		s.ok(err)
		s.ok(answer.Body.Close())
		s.same(answer.StatusCode, want)
	}
	s.has("d/k", p)
	s.same([]any{s.names(""), *s.head("d/k").ETag}, []any{"[d]", etagOf(p)})
}

func TestVirtualHosts(t *testing.T) {
	s, p := newStory(t), noise(1, 5<<20)
	address := strings.TrimPrefix(site.gateways[0].url, "http://")
	s = s.at(&process{url: "http://s3.test:7070"}, func(o *s3.Options) {
		o.UsePathStyle, o.HTTPClient = false, &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, network, host string) (net.Conn, error) {
			s.same(host, s.bucket+".s3.test:7070")
			return new(net.Dialer).DialContext(ctx, network, address)
		}}}
	})
	s.ok(s.put("k", p))
	s.has("k", p)
	s.same(s.list("", "", 9), "[k]")
}

// Over TLS the SDK sends chunks, and the checksum after them.
func TestTLS(t *testing.T) {
	s, sample, dir := newStory(t), httptest.NewTLSServer(nil), t.TempDir()
	sample.Close() // only its certificate is needed
	pair, cert := sample.TLS.Certificates[0], filepath.Join(dir, "both.pem")
	key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	s.ok(errors.Join(err, os.WriteFile(cert, slices.Concat(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Certificate[0]}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})), 0o600)))
	_, p := s.own("--tls-cert", cert, "--tls-key", cert)
	s = s.at(p, func(o *s3.Options) {
		o.HTTPClient, o.RequestChecksumCalculation = sample.Client(), aws.RequestChecksumCalculationWhenSupported
	})
	for _, size := range []int{0, 10, 1 << 20} {
		s.ok(s.put("k", noise(1, size), func(in *s3.PutObjectInput) { in.ChecksumAlgorithm = types.ChecksumAlgorithmCrc64nvme }))
		s.ok(p.Process.Signal(syscall.SIGHUP))
		s.has("k", noise(1, size))
		h := s.head("k")
		s.same([]any{h.ChecksumCRC64NVME != nil, h.ContentEncoding == nil}, "[true true]")
	}
}

// minio-go sends an empty object in signed chunks within chunks of HTTP. The connection serves the next request after
// that.
func TestChunksWithinChunks(t *testing.T) {
	s, dials := newStory(t), new(atomic.Int32)
	c, err := minio.NewCore(strings.TrimPrefix(site.gateways[0].url, "http://"), &minio.Options{
		Creds: credentials.NewStaticV4(s.key.Access, s.key.Secret, ""), Region: "us-east-1", MaxRetries: 1,
		Transport: &http.Transport{MaxConnsPerHost: 1, DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			dials.Add(1)
			return new(net.Dialer).DialContext(ctx, network, address)
		}},
	})
	s.ok(err)
	for range 3 {
		s.ok(second(c.PutObject(s.Context(), s.bucket, "k", bytes.NewReader(nil), 0, "", "", minio.PutObjectOptions{})))
	}
	s.same(dials.Load(), 1)
	s.has("k", nil)
}

// beginRequest sends the headers of a request with a body of a size.
func (s *story) beginRequest(method, address string, size int64) net.Conn {
	s.Helper()
	u, err := url.Parse(address)
	s.ok(err)
	c, err := net.Dial("tcp", u.Host)
	s.ok(err)
	s.Cleanup(func() { c.Close() })
	fmt.Fprintf(c, "%s %s HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n", method, u.RequestURI(), u.Host, size)
	return c
}

func (s *story) answer(c net.Conn, want string) {
	s.Helper()
	rep, err := http.ReadResponse(bufio.NewReader(c), nil)
	s.ok(err)
	defer rep.Body.Close()
	if text, _ := io.ReadAll(rep.Body); !strings.Contains(string(text), "<Code>"+want+"<") {
		s.Errorf("got %s %s, want %s", rep.Status, text, want)
	}
}

func TestLimits(t *testing.T) {
	s := newStory(t)
	s.ok(s.put("k", []byte("old")))
	s, p := s.own("--transfers", "1", "--stall", "3s")
	idle := s.beginRequest("GET", p.url+"/"+s.bucket, 0)
	s.answer(idle, "AccessDenied")
	silent := s.beginRequest("PUT", s.presignedPut("k"), 1)
	for _, c := range []net.Conn{s.beginRequest("PUT", s.presignedPut("k"), 5<<30+1), s.beginRequest("POST", p.url+"/"+s.bucket+"?delete", 5<<20)} {
		c.Write(make([]byte, 16<<10)) // the server reads 8 KiB with the headers
		s.answer(c, "EntityTooLarge")
	}
	s.answer(s.beginRequest("GET", p.url+"/"+s.bucket+"?prefix="+strings.Repeat("x", 9000), 0), "RequestHeaderSectionTooLarge")

	var slow net.Conn
	s.eventually("a slow client has the only buffer", func() bool {
		if slow != nil {
			slow.Close()
		}
		slow = s.beginRequest("PUT", s.presignedPut("k"), 64<<20)
		slow.Write(make([]byte, 32<<20)) // more than the sockets hold
		return codeOf(second(s.get("k"))) == "SlowDown"
	})
	s.answer(slow, "RequestTimeout")
	s.answer(silent, "RequestTimeout")
	// The time for the last answer on the idle connection has passed, too.
	fmt.Fprint(idle, "PUT /b/k HTTP/1.1\r\nHost: s3\r\nContent-Length: 1\r\nExpect: 100-continue\r\n\r\n")
	line, err := bufio.NewReader(idle).ReadString('\n')
	s.same([]any{line, err}, []any{"HTTP/1.1 100 Continue\r\n", nil})
	s.ok(idle.Close())
	s.eventually("the buffer is free", func() bool { return second(s.get("k")) == nil })

	vanished := s.beginRequest("PUT", s.presignedPut("k"), 1<<20)
	vanished.Write(make([]byte, 300<<10))
	vanished.(*net.TCPConn).CloseWrite()
	io.Copy(io.Discard, vanished)
	s.at(site.gateways[0]).has("k", []byte("old"))
}

func TestClusterThatDoesNotAnswer(t *testing.T) {
	s := newStory(t)
	hasty, p := s.own("--timeout", "8s") // the gateway also has to start within this time
	health := func() int {
		status, _ := s.send("GET", p.url+"/.health", nil)
		return status
	}
	s.same(health(), http.StatusOK)
	s.ok(site.StopMeta(0))
	s.fails("ServiceUnavailable", hasty.put("k", []byte("1")))
	s.eventually("the gateway tells its load balancer", func() bool { return health() == http.StatusServiceUnavailable })
	s.ok(site.StartMeta(s.Context(), 0))
	s.eventually("the cluster answers", func() bool { return hasty.put("k", []byte("2")) == nil && health() == http.StatusOK })
	s.has("k", []byte("2"))
}

// inodes returns how many files the cluster has.
func (s *story) inodes() uint64 {
	st, err := site.Admin().Meta.Statfs(s.Context())
	s.ok(err)
	return st.Inodes
}

// holdUp opens a file for writing, and answers no recall of it until the caller calls release.
func (s *story) holdUp(file rfs.InodeID) (release func()) {
	c, err := site.Connect()
	s.ok(err)
	released := make(chan struct{})
	s.ok(second(c.Meta.OpenSession(s.Context(), "writer", attr.Events{Recall: func(attr.Recall) { <-released }})))
	s.ok(second(c.Meta.Open(s.Context(), file, attr.OpenWrite)))
	return func() {
		close(released)
		c.Meta.Release(file, attr.OpenWrite) // a session that ends with the file open may have changed its bytes
		s.ok(c.Close())
	}
}

// A gateway is killed in a PUT and in a completion. The old objects stay, nothing is left of the new ones, and the
// completion can be repeated.
func TestKilledGateway(t *testing.T) {
	s := newStory(t)
	doomed, p := s.own()
	s.ok(errors.Join(s.put("k", []byte("old")), s.put("joined", []byte("old"))))
	u := s.begin("joined")
	s.ok(errors.Join(s.part(u, noise(1, minPart)), s.part(u, noise(2, 99))))

	// The completion has joined the first part when it waits for a writer of the second.
	last := rfs.InodeID(s.stat(".rfs-upload-" + *u.id + "/00002").Ino)
	release := s.holdUp(last)
	before := s.inodes()
	s.ok(second(doomed.beginRequest("PUT", doomed.presignedPut("k"), 64<<20).Write(make([]byte, 32<<20))))
	completed := make(chan error)
	go func() { completed <- doomed.complete(u) }()
	s.eventually("the completion has opened the second part", func() bool {
		all, err := site.Admin().Meta.Openers(s.Context(), last)
		s.ok(err)
		return len(all) == 2
	})
	s.ok(p.Process.Kill())
	p.Wait()
	if release(); <-completed == nil {
		t.Error("the completion has had an answer")
	}
	s.has("k", []byte("old"))
	s.has("joined", []byte("old"))
	s.eventually("the unfinished files are gone", func() bool { return s.inodes() <= before })
	s.ok(s.complete(u))
	s.has("joined", slices.Concat(noise(1, minPart), noise(2, 99)))
	s.same(s.names(""), "[joined k]")
}
