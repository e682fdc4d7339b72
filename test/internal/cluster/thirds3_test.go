package cluster

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"rfs/mount/mounttest"
)

// gatewayAddress is free, since the client has a network of its own.
const gatewayAddress = "127.0.0.1:7070"

// A gateway is a running rfs-s3, whose buckets are in /stories.
type gateway struct {
	t         *testing.T
	cmd       *exec.Cmd
	transport http.Transport
}

func startGateway(t *testing.T, folder string) *gateway {
	log, err := os.OpenFile(dir+"/log/gateway", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	mounttest.Check(t, err)
	defer log.Close()
	cmd := exec.CommandContext(t.Context(), folder+"/rfs-s3", "serve", "--listen", gatewayAddress, "--root", "/stories")
	cmd.Stderr, cmd.SysProcAttr = log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	mounttest.Check(t, cmd.Start())
	mounttest.Eventually(t, "the gateway serves", func() bool {
		c, err := net.Dial("tcp", gatewayAddress)
		return err == nil && c.Close() == nil
	})
	return &gateway{t: t, cmd: cmd}
}

func (g *gateway) stop() {
	g.transport.CloseIdleConnections()
	if err := errors.Join(g.cmd.Process.Signal(syscall.SIGTERM), g.cmd.Wait()); err != nil {
		g.t.Errorf("%s ends: %v", g.cmd, err)
	}
}

type s3Key struct {
	Access string `json:"access_key"`
	Secret string `json:"secret_key"`
}

// newKey makes a key for user 12.
func (g *gateway) newKey() (k s3Key) {
	out := run(g.t, ".", g.cmd.Path, "key", "create", "--json", "--user", "12", "--group", "34", "--umask", "027", "--ttl", "3d")
	mounttest.Check(g.t, json.Unmarshal([]byte(out), &k))
	return k
}

func (g *gateway) client(k s3Key) *minio.Core {
	c, err := minio.NewCore(gatewayAddress, &minio.Options{
		Creds: credentials.NewStaticV4(k.Access, k.Secret, ""), Region: "us-east-1", Transport: &g.transport})
	mounttest.Check(g.t, err)
	return c
}

// An agedBucket has objects and unfinished uploads of a release's gateway, and what its client remembers of them.
type agedBucket struct {
	t            *testing.T
	name         string
	key, revoked s3Key
	etags        map[string]string // by key
	uploads      map[string]string // the ids, by key
	first        minio.CompletePart
}

var agedObject, agedPart = content(41, 300_000), content(42, 5<<20)

func storeBucket(g *gateway, name string) *agedBucket {
	t, ctx := g.t, g.t.Context()
	b := &agedBucket{t: t, name: name, key: g.newKey(), revoked: g.newKey(), etags: map[string]string{}, uploads: map[string]string{}}
	run(t, ".", g.cmd.Path, "key", "revoke", b.revoked.Access)
	top := mkdir(t, mounted("stories"), name)
	mounttest.Check(t, errors.Join(os.Chown(top, 12, 34), os.WriteFile(top+"/written", agedObject, 0o644)))
	c := g.client(b.key)
	mounttest.Check(t, b.put(c, "made/put", minio.PutObjectOptions{UserMetadata: map[string]string{"Run": "7"}}))
	for _, key := range []string{"made/put", "written"} {
		info, err := c.StatObject(ctx, name, key, minio.StatObjectOptions{})
		mounttest.Check(t, err)
		b.etags[key] = info.ETag
	}
	for _, key := range []string{"deep/completed", "aborted"} {
		id, err := c.NewMultipartUpload(ctx, name, key, minio.PutObjectOptions{ContentType: "text/csv"})
		mounttest.Check(t, err)
		b.uploads[key] = id
	}
	b.first = b.putPart(c, "deep/completed", 1, agedPart)
	b.putPart(c, "aborted", 1, agedObject)
	return b
}

func (b *agedBucket) put(c *minio.Core, key string, o minio.PutObjectOptions) error {
	_, err := c.PutObject(b.t.Context(), b.name, key, bytes.NewReader(agedObject), int64(len(agedObject)), "", "", o)
	return err
}

func (b *agedBucket) putPart(c *minio.Core, key string, n int, p []byte) minio.CompletePart {
	part, err := c.PutObjectPart(b.t.Context(), b.name, key, b.uploads[key], n, bytes.NewReader(p), int64(len(p)), minio.PutObjectPartOptions{})
	mounttest.Check(b.t, err)
	return minio.CompletePart{PartNumber: n, ETag: part.ETag}
}

func (b *agedBucket) use(g *gateway) {
	t, c := b.t, g.client(b.key)
	if out := run(t, ".", g.cmd.Path, "key", "ls"); !strings.Contains(out, b.key.Access) || strings.Contains(out, b.revoked.Access) {
		t.Errorf("%s: want the key %s, and not %s:\n%s", b.name, b.key.Access, b.revoked.Access, out)
	}
	if _, err := g.client(b.revoked).ListBuckets(t.Context()); minio.ToErrorResponse(err).StatusCode != http.StatusForbidden {
		t.Errorf("%s: a request with a revoked key: %v", b.name, err)
	}
	b.useObjects(c)
	b.endUploads(c)
	// The directory that a PUT made has gone with its key, and the uploads have left nothing.
	const want = "deep 750 12:34\ndeep/completed 640 12:34\n"
	if left := run(t, mounted("stories/"+b.name), "find", "-mindepth", "1", "-printf", `%P %m %U:%G\n`); left != want {
		t.Errorf("%s has\n%swant\n%s", b.name, left, want)
	}
}

// useObjects reads and replaces the objects on the condition that they have the ETags of the release, and deletes them.
func (b *agedBucket) useObjects(c *minio.Core) {
	t := b.t
	for key, etag := range b.etags {
		if info := b.expect(c, key, etag, agedObject); key == "made/put" && (info.ETag != etag || info.UserMetadata["Run"] != "7") {
			t.Errorf("%s/%s had the ETag %s and the metadata Run: %+v", b.name, key, etag, info)
		}
		var same minio.PutObjectOptions
		same.SetMatchETag(etag)
		if err := b.put(c, key, same); err != nil {
			t.Errorf("%s/%s: a PUT with If-Match: %s: %v", b.name, key, etag, err)
		}
		mounttest.Check(t, c.RemoveObject(t.Context(), b.name, key, minio.RemoveObjectOptions{}))
	}
}

// endUploads lists the uploads, completes one with another part, and aborts the other.
func (b *agedBucket) endUploads(c *minio.Core) {
	const key = "deep/completed"
	t, ctx := b.t, b.t.Context()
	if all, err := c.ListMultipartUploads(ctx, b.name, "", "", "", "", 10); err != nil || len(all.Uploads) != len(b.uploads) {
		t.Errorf("%s has the uploads %+v, %v; want %v", b.name, all.Uploads, err, b.uploads)
	}
	if all, err := c.ListObjectParts(ctx, b.name, key, b.uploads[key], 0, 10); err != nil || len(all.ObjectParts) != 1 {
		t.Errorf("%s/%s has the parts %+v, %v; want one", b.name, key, all.ObjectParts, err)
	}
	parts := []minio.CompletePart{b.first, b.putPart(c, key, 2, agedObject)}
	done, err := c.CompleteMultipartUpload(ctx, b.name, key, b.uploads[key], parts, minio.PutObjectOptions{})
	mounttest.Check(t, err)
	if info := b.expect(c, key, done.ETag, slices.Concat(agedPart, agedObject)); info.ContentType != "text/csv" {
		t.Errorf("%s/%s has the type %q, not that of its upload", b.name, key, info.ContentType)
	}
	mounttest.Check(t, c.AbortMultipartUpload(ctx, b.name, "aborted", b.uploads["aborted"]))
}

func (b *agedBucket) expect(c *minio.Core, key, etag string, want []byte) minio.ObjectInfo {
	var same minio.GetObjectOptions
	mounttest.Check(b.t, same.SetMatchETag(etag))
	body, info, _, err := c.GetObject(b.t.Context(), b.name, key, same)
	if err != nil {
		b.t.Errorf("%s/%s: a GET with If-Match: %s: %v", b.name, key, etag, err)
		return info
	}
	defer body.Close()
	if got, err := io.ReadAll(body); err != nil || !bytes.Equal(got, want) {
		b.t.Errorf("%s/%s: %d bytes, %v; not the %d that were stored", b.name, key, len(got), err, len(want))
	}
	return info
}
