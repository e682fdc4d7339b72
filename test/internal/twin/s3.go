package twin

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// Scripts also access the files through S3, with the run's directory as the bucket. The judge sends the calls in this
// file to one of two gateways, with an access key for the program's user. On the twin, the program emulates them with
// system calls (objects.go). Errors are compared by HTTP status. These steps are skipped for a release without rfs-s3.

// A request is a step on its way to a gateway.
type request struct {
	Step
	result
	ctx    context.Context
	client *minio.Core
	bucket string
}

// requests implements the S3 calls. Their arguments are described in calls.
var requests = map[string]func(*request) error{
	"s3put":     func(q *request) error { return q.put(data(q.num(1), q.num(2))) },
	"s3create":  func(q *request) error { return q.put(data(q.num(1), q.num(2))) },
	"s3publish": func(q *request) error { return q.put(record(q.num(1), q.num(2))) },
	"s3parts":   (*request).putParts,
	"s3copy":    (*request).copy,
	"s3get":     (*request).get,
	"s3fetch":   (*request).fetch,
	"s3head":    (*request).head,
	"s3list":    (*request).list,
	"s3delete": func(q *request) error {
		return q.client.RemoveObject(q.ctx, q.bucket, q.Args[0], minio.RemoveObjectOptions{})
	},
}

func isOfS3(s Step) bool { return requests[s.Call] != nil }

// puts reports whether a step is an S3 upload whose bytes are given by a length and a seed.
func puts(s Step) bool { return s.Call == "s3put" || s.Call == "s3create" || s.Call == "s3parts" }

// partSize is the minimum size that S3 allows for any part except the last.
const partSize = 5 << 20

// objects uses S3 on files that the mounts use, too.
func (g *generator) objects() {
	dir := g.dir()
	if g.oneIn(2) {
		dir = g.guardedDir()
	}
	for range 2 + g.IntN(6) {
		key := g.key(dir)
		g.watched(pick(g, key, path.Dir(key)), func() { g.useObject(key) })
		if g.oneIn(3) {
			g.addFor(g.anyone(), pick(g, "get", "xattrs", "s3head", "s3head"), key)
		}
	}
	if g.oneIn(10) { // the file is too large to keep
		f := g.newName(dir, "m")
		g.add("s3parts", f, partSize+1+g.size(), g.next())
		g.add("s3get", f, partSize-g.size(), 1+g.size())
		g.addFor(g.anyone(), "get", f)
		g.addFor(strings.ToLower(g.who), pick(g, "s3delete", "unlink"), f)
	}
}

// guardedDir makes a directory with files of both users, and with permissions that matter. It passes the turn to the ordinary user.
func (g *generator) guardedDir() string {
	g.who = strings.ToLower(g.who)
	dir := g.newDir(g.dir())
	g.add("chmod", dir, "0777")
	for range 3 {
		f := g.newFile(dir)
		g.addFor(pick(g, g.who, "A"), pick(g, "put", "s3put"), f, g.IntN(5000), g.next())
		g.setAttr(f)
	}
	g.add("chown", dir, pick(g, 0, 0, userID), pick(g, 0, otherGroup))
	g.add("chmod", dir, octal(pick(g, 0o1777, 0o1777, 0o2777, 0o3770, 0o755, 0o711, 0o733, 0o766)))
	if g.oneIn(2) {
		g.add("setacl", dir, pick(g, "access", "default", "default"), octal(0o70000|g.IntN(0o10000)))
	}
	g.who = pick(g, "A", "B")
	return dir
}

// key returns an object key: that of an existing file, a new one, one below missing directories, or one that no file
// can have.
func (g *generator) key(dir string) string {
	switch g.IntN(12) {
	case 0, 1:
		return g.newFile(dir)
	case 2, 3:
		for range 1 + g.IntN(2) {
			dir = g.newName(dir, "i")
		}
		if g.oneIn(3) {
			g.dirs = append(g.dirs, dir)
		}
		return g.newFile(dir)
	case 4:
		if dir != "." {
			return pick(g, dir, g.file()+"/x")
		}
	}
	return g.file()
}

func (g *generator) useObject(key string) {
	dice := g.IntN(12)
	if isNew := strings.HasSuffix(key, strconv.Itoa(g.serial)); isNew {
		dice = g.IntN(5)
	}
	switch dice {
	case 0, 1, 2, 3:
		g.add(pick(g, "s3put", "s3put", "s3create", "s3parts"), key, pick(g, g.IntN(5000), g.size()), g.next())
	case 4:
		if from := g.file(); from != key {
			g.add("s3copy", from, key)
		}
	case 5, 6:
		g.add("s3get", key, pick(g, 0, g.IntN(100), g.size()), pick(g, 0, g.size()))
	case 7:
		g.add("s3head", key)
		g.addFor(g.anyone(), pick(g, "overwrite", "append", "put"), key, 1+g.IntN(100), g.next())
		g.add("s3head", key)
	case 8, 9:
		g.add("s3delete", key)
	default:
		g.add("s3list", pick(g, key[:len(key)-1], path.Dir(key)+"/", path.Dir(key)+"/", path.Dir(path.Dir(key))+"/"), pick(g, "/", "none"), pick(g, 1, 3, 7, 1000))
	}
}

// gatewayOf returns the index in run.mounts of the gateway that a program uses.
func gatewayOf(who string) int { return firstGateway + mountOf(who)%gateways }

// gateway starts a new gateway, and waits until it accepts connections.
func (s *Site) gateway() (m *mount, err error) {
	m = new(mount)
	if m.endpoint, err = s.freeAddress(); err != nil {
		return nil, err
	}
	if m.process, err = s.start("rfs-s3", "serve", "--listen", m.endpoint); err != nil {
		return nil, err
	}
	err = until("the gateway serves", func() error {
		c, err := net.Dial("tcp", m.endpoint)
		if err != nil {
			return err
		}
		return c.Close()
	})
	if err != nil {
		m.kill()
		return nil, err
	}
	return m, nil
}

// client returns an S3 client for a program's gateway, with an access key for the program's user. The client never
// retries.
func (r *run) client(who string) (*minio.Core, error) {
	gateway, err := r.mount(gatewayOf(who))
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	isRoot := who == strings.ToLower(who)
	if r.keys[isRoot] == nil {
		args := "key create --json --umask 002 --ttl 1h --user 0 --group 0"
		if !isRoot {
			args = fmt.Sprintf("key create --json --umask 002 --ttl 1h --user %d --group %[1]d --group %d", r.ids.of(userID), r.ids.of(otherGroup))
		}
		var key struct {
			Access string `json:"access_key"`
			Secret string `json:"secret_key"`
		}
		out, err := r.site.output(r.site.bin+"/rfs-s3", strings.Fields(args)...)
		if err != nil {
			return nil, err
		}
		if err := json.Unmarshal([]byte(out), &key); err != nil {
			return nil, fmt.Errorf("rfs-s3 %s: %w", args, err)
		}
		r.keys[isRoot] = credentials.NewStaticV4(key.Access, key.Secret, "")
	}
	return minio.NewCore(gateway.endpoint, &minio.Options{Creds: r.keys[isRoot], Region: "us-east-1", Transport: &r.transport, MaxRetries: 1})
}

// send takes a step through a gateway. Any goroutine may call it.
func (r *run) send(s Step) (result, error) {
	if !r.site.hasS3 {
		return result{}, nil
	}
	client, err := r.client(s.Who)
	if err != nil {
		return result{}, err
	}
	q := &request{Step: s, result: result{ETags: map[string]string{}}, ctx: context.Background(), client: client, bucket: r.name}
	if err = requests[s.Call](q); err == nil {
		return q.result, nil
	}
	if status := minio.ToErrorResponse(err).StatusCode; status > http.StatusBadRequest && status < http.StatusInternalServerError {
		return result{Errno: strconv.Itoa(status)}, nil
	}
	return result{Errno: err.Error()}, nil
}

func (q *request) put(b []byte) error {
	var o minio.PutObjectOptions
	if q.Call == "s3create" {
		o.SetMatchETagExcept("*")
	}
	info, err := q.client.PutObject(q.ctx, q.bucket, q.Args[0], bytes.NewReader(b), int64(len(b)), "", "", o)
	return q.stored(info, err, fmt.Sprintf("%x", md5.Sum(b)))
}

func (q *request) putParts() error {
	id, err := q.client.NewMultipartUpload(q.ctx, q.bucket, q.Args[0], minio.PutObjectOptions{})
	if err != nil {
		return err
	}
	var parts []minio.CompletePart
	var sums []byte
	for b := data(q.num(1), q.num(2)); len(parts) == 0 || len(b) > 0; b = b[min(len(b), partSize):] {
		piece := b[:min(len(b), partSize)]
		part, err := q.client.PutObjectPart(q.ctx, q.bucket, q.Args[0], id, len(parts)+1, bytes.NewReader(piece), int64(len(piece)), minio.PutObjectPartOptions{})
		if err != nil {
			return err
		}
		sum := md5.Sum(piece)
		parts, sums = append(parts, minio.CompletePart{PartNumber: part.PartNumber, ETag: part.ETag}), append(sums, sum[:]...)
	}
	info, err := q.client.CompleteMultipartUpload(q.ctx, q.bucket, q.Args[0], id, parts, minio.PutObjectOptions{})
	return q.stored(info, err, fmt.Sprintf("%x-%d", md5.Sum(sums), len(parts)))
}

// stored checks the answer to a PUT.
func (q *request) stored(info minio.UploadInfo, err error, etag string) error {
	if q.ETags[q.Args[0]] = etag; err == nil && info.ETag != etag {
		return fmt.Errorf("the ETag is %q, want %s", info.ETag, etag)
	}
	return err
}

func (q *request) copy() error {
	info, err := q.client.CopyObject(q.ctx, q.bucket, q.Args[0], q.bucket, q.Args[1], nil, minio.CopySrcOptions{}, minio.PutObjectOptions{})
	q.ETags[q.Args[1]] = strings.Trim(info.ETag, `"`)
	return err
}

func (q *request) read(o minio.GetObjectOptions) ([]byte, error) {
	body, info, _, err := q.client.GetObject(q.ctx, q.bucket, q.Args[0], o)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	q.ETags[q.Args[0]] = info.ETag
	return io.ReadAll(body)
}

func (q *request) get() error {
	var o minio.GetObjectOptions
	if q.num(2) > 0 {
		o.Set("Range", fmt.Sprintf("bytes=%d-%d", q.num(1), q.num(1)+q.num(2)-1))
	}
	b, err := q.read(o)
	q.Text = describe(b)
	return err
}

// fetch checks that an object holds exactly one record (see together.go), or is still empty.
func (q *request) fetch() error {
	b, err := q.read(minio.GetObjectOptions{})
	if err != nil || len(b) == 0 {
		return err
	}
	if etag := q.ETags[q.Args[0]]; !isOneRecord(b) || !madeUp.MatchString(etag) && etag != fmt.Sprintf("%x", md5.Sum(b)) {
		return fmt.Errorf("the object has %s and the ETag %s", describe(b), etag)
	}
	return nil
}

func (q *request) head() error {
	info, err := q.client.StatObject(q.ctx, q.bucket, q.Args[0], minio.StatObjectOptions{})
	q.Text, q.ETags[q.Args[0]] = fmt.Sprint(info.Size, " bytes"), info.ETag
	return err
}

// listing returns the prefix and the delimiter of a listing.
func (s Step) listing() (prefix, delimiter string) {
	return strings.TrimPrefix(s.Args[0], "./"), strings.TrimSuffix(s.Args[1], "none")
}

// list gives a line for each object, with its size, and for each common prefix.
func (q *request) list() error {
	prefix, delimiter := q.listing()
	for token := ""; ; {
		page, err := q.client.ListObjectsV2(q.bucket, prefix, "", token, delimiter, q.num(2))
		if err != nil {
			return err
		}
		var lines []string
		for _, o := range page.Contents {
			lines, q.ETags[o.Key] = append(lines, fmt.Sprintln(o.Key, o.Size)), strings.Trim(o.ETag, `"`)
		}
		inOrder := slices.IsSorted(lines)
		for _, p := range page.CommonPrefixes {
			lines = append(lines, fmt.Sprintln(p.Prefix))
		}
		if !inOrder || len(lines) > q.num(2) {
			return fmt.Errorf("a page has %q", lines)
		}
		slices.Sort(lines)
		if q.Text, token = q.Text+strings.Join(lines, ""), page.NextContinuationToken; !page.IsTruncated {
			return nil
		}
	}
}

// madeUp matches the ETags of objects whose MD5 the gateway does not know. Release 0.3 prefixes them with "rfs".
var madeUp = regexp.MustCompile(`^(rfs)?[0-9a-f]{24}-1$`)

// A twinVersion is the bytes of a file of the twin between two changes.
type twinVersion struct {
	inode uint64
	mtime int64
	bytes string
}

// checkETags checks the ETags that a step returned. An ETag must always stand for the same bytes, and must be either
// the standard S3 ETag or match madeUp. The ETag of a PUT must stay the same until the bytes change, but a listing
// shows it only to users who may read the file.
func (r *run) checkETags(i int, s Step, etags map[string]string) error {
	for key, etag := range etags {
		if strings.HasSuffix(key, "/") {
			continue
		}
		e, err := readEntry(filepath.Join(r.twinDir(), key))
		if err != nil {
			return err
		}
		is := twinVersion{e.stat.Ino, e.stat.Mtim.Nano(), describe(e.bytes)}
		if puts(s) {
			r.put[is] = etag
			awaitTick(is.mtime)
		}
		switch meant, known := r.meant[etag]; {
		case known && meant != is.bytes:
			err = fmt.Errorf("which stood for %s", meant)
		case !known && !puts(s) && !madeUp.MatchString(etag) && etag != fmt.Sprintf("%x", md5.Sum(e.bytes)):
			err = errors.New("which is not its MD5")
		case r.put[is] != "" && r.put[is] != etag && (s.Call != "s3list" || s.Who == strings.ToLower(s.Who)):
			err = fmt.Errorf("and is unchanged since it was put as %s", r.put[is])
		}
		if r.meant[etag] = is.bytes; err != nil {
			return differsAt("etag", i, s, "%s has %s and the ETag %s, %v", key, is.bytes, etag, err)
		}
	}
	return nil
}
