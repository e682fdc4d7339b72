package gateway

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
)

const (
	// maxPut is S3's limit for the body of a PUT.
	maxPut = 5 << 30
	// maxDocument limits the size of all other bodies, which versitygw holds in memory. It is enough for a
	// CompleteMultipartUpload of 10 000 parts with checksums.
	maxDocument = 4 << 20
)

// guard is the first handler of each request. It refuses features that versitygw would silently ignore, and oversized
// bodies that it would read into memory.
func (g *Gateway) guard(c fiber.Ctx) error {
	rc := c.RequestCtx()
	if g.asksForHealth(rc) {
		if time.Now().After(g.store.Meta.LeaseUntil()) {
			return c.SendStatus(http.StatusServiceUnavailable)
		}
		return c.SendStatus(http.StatusOK)
	}
	r := g.begin(rc)
	hasBody := rc.Request.Header.ContentLength() > 0 || rc.Request.Header.ContentLength() == -1
	var chunks *chunkedBody
	if rc.Request.Header.ContentLength() == -1 && rc.Request.IsBodyStream() {
		chunks = &chunkedBody{stream: rc.RequestBodyStream()}
		utils.ContextKeyBodyReader.Set(c, chunks)
	}
	defer func() {
		refused := hasBody && !r.drained && rc.Response.StatusCode() >= http.StatusBadRequest
		if refused || chunks != nil && !(rc.IsPut() && r.drained && chunks.finish()) {
			rc.SetConnectionClose()
			linger(rc.Conn())
		}
	}()
	no := r.checkPresigned(c)
	if no == nil {
		no = notOffered(rc)
	}
	if no == nil {
		no = g.tooLarge(rc)
	}
	if no == nil {
		defer dropSecondIDs(&rc.Response.Header)
		defer r.addPartsCount()
		return c.Next()
	}
	r.status = no.BaseError().Code
	c.Set(fiber.HeaderContentType, fiber.MIMEApplicationXML)
	return c.Status(no.StatusCode()).Send(no.XMLBody(utils.EnsureRequestIDs(c)))
}

// asksForHealth reports whether a request is a health check. On a virtual host, HealthPath is an ordinary object key.
func (g *Gateway) asksForHealth(rc *fasthttp.RequestCtx) bool {
	return (rc.IsGet() || rc.IsHead()) && string(rc.URI().PathOriginal()) == HealthPath && g.bucketOfHost(rc) == ""
}

// bucketOfHost returns the bucket of a request to a virtual host, else "".
func (g *Gateway) bucketOfHost(rc *fasthttp.RequestCtx) string {
	if bucket, _, found := strings.Cut(string(rc.Host()), "."+g.Domain); g.Domain != "" && found {
		return bucket
	}
	return ""
}

// A chunkedBody tracks whether a body with HTTP's chunked encoding was read to its end. S3's signed chunks inside it
// end earlier, and fasthttp would parse the unread rest as the next request.
type chunkedBody struct {
	stream io.Reader
	ended  bool // another read of stream would wait for ever
}

func (b *chunkedBody) Read(p []byte) (n int, err error) {
	if b.ended {
		return 0, io.EOF
	}
	n, err = b.stream.Read(p)
	b.ended = errors.Is(err, io.EOF)
	return n, err
}

// finish consumes the last few bytes of the body, and reports whether it reached the end.
func (b *chunkedBody) finish() bool {
	_, _ = io.CopyN(io.Discard, b, 16) // a line break may be left
	return b.ended
}

// dropSecondIDs removes the duplicate request-id headers from a response that has them in two spellings. Clients would
// concatenate the values.
func dropSecondIDs(h *fasthttp.ResponseHeader) {
	if h.DisableNormalizing(); h.Peek(utils.HeaderAmzRequestID) != nil {
		h.Del("X-Amz-Request-Id")
		h.Del("X-Amz-Id-2")
	}
}

// changingQueries are the query parameters allowed in requests that change something. Any other one names an
// unsupported feature and must be refused, or a PUT would overwrite the object with that feature's XML document.
var changingQueries = []string{"uploads", "uploadId", "partNumber", "tagging", "delete", "versionId", "x-id"}

// ignoredQueries are unsupported features of GET, which versitygw would mistake for a listing or a download.
var ignoredQueries = []string{"torrent", "session", "abac", "annotation", "metadataTable", "metadataConfiguration"}

// refusedHeaders lists the name prefixes of headers that ask for an unsupported feature. The harmless values ask only
// for the default, and are accepted.
var refusedHeaders = []struct {
	name     string
	harmless []string
}{
	{"x-amz-acl", []string{"private", "bucket-owner-full-control"}},
	{"x-amz-grant-", nil},
	{"x-amz-server-side-encryption", nil},
	{"x-amz-copy-source-server-side-encryption", nil},
	{"x-amz-object-lock-", nil},
	{"x-amz-bucket-object-lock-enabled", []string{"false"}},
	{"x-amz-storage-class", []string{"standard"}},
	{"x-amz-website-redirect-location", nil},
	{"x-amz-write-offset-bytes", nil},
}

func notImplemented(what string) s3err.S3Error {
	return s3err.APIError{Code: "NotImplemented", HTTPStatusCode: http.StatusNotImplemented, Description: "rfs-s3 does not offer " + what + ". Send the request without it."}
}

func notOffered(rc *fasthttp.RequestCtx) s3err.S3Error {
	// This is signature version 2, for which versitygw would misleadingly report a bad date.
	if bytes.HasPrefix(rc.Request.Header.Peek(fiber.HeaderAuthorization), []byte("AWS ")) {
		return s3err.GetAPIError(s3err.ErrUnsupportedAuthorizationMechanism)
	}
	reads := rc.IsGet() || rc.IsHead() || rc.IsOptions()
	for k, v := range rc.QueryArgs().All() {
		switch name := string(k); {
		case name == "versionId" && len(v) > 0 && string(v) != "null":
			return s3err.GetNoSuchVersionErr("", string(v))
		case isAmz(k):
			if no := refusedHeader(name, string(v)); no != nil { // a presigned URL has headers as parameters
				return no
			}
		case reads && slices.Contains(ignoredQueries, name), !reads && !slices.Contains(changingQueries, name):
			return notImplemented("?" + url.QueryEscape(name))
		}
	}
	for k, v := range rc.Request.Header.All() {
		if isAmz(k) {
			if no := refusedHeader(string(k), string(v)); no != nil {
				return no
			}
		}
	}
	return nil
}

func isAmz(name []byte) bool { return len(name) > 6 && bytes.EqualFold(name[:6], []byte("x-amz-")) }

func refusedHeader(name, value string) s3err.S3Error {
	for _, h := range refusedHeaders {
		if len(name) >= len(h.name) && strings.EqualFold(name[:len(h.name)], h.name) && value != "" && !slices.Contains(h.harmless, strings.ToLower(value)) {
			return notImplemented("this value of " + strings.ToLower(name))
		}
	}
	return nil
}

func (g *Gateway) tooLarge(rc *fasthttp.RequestCtx) s3err.S3Error {
	size, most := int64(rc.Request.Header.ContentLength()), int64(maxDocument)
	if size == 0 || size < -1 {
		return nil
	}
	if g.carriesObject(rc) {
		most = maxPut
		if decoded, err := strconv.ParseInt(string(rc.Request.Header.Peek("X-Amz-Decoded-Content-Length")), 10, 64); err == nil {
			size = decoded
		}
	} else if size < 0 {
		return s3err.GetAPIError(s3err.ErrMissingContentLength)
	}
	if size > most {
		return s3err.GetEntityTooLargeErr(size, most)
	}
	return nil
}

// carriesObject reports whether a request's body is object data, which is streamed instead of buffered.
func (g *Gateway) carriesObject(rc *fasthttp.RequestCtx) bool {
	query := rc.QueryArgs()
	path, _ := url.PathUnescape(string(rc.URI().PathOriginal()))
	if g.bucketOfHost(rc) == "" {
		_, path, _ = strings.Cut(strings.TrimLeft(path, "/"), "/")
	}
	if strings.Trim(path, "/") == "" {
		return rc.IsPost() && query.Len() == 0 && len(rc.Request.Header.MultipartFormBoundary()) > 0
	}
	return rc.IsPut() && !query.Has("tagging") && len(rc.Request.Header.Peek("X-Amz-Copy-Source")) == 0
}

// A listener makes connections that can linger.
type listener struct{ net.Listener }

func (l listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if tcp, ok := c.(*net.TCPConn); ok {
		return &conn{TCPConn: tcp}, err
	}
	return c, err
}

// A conn can linger on Close, while the client is still sending a body that was refused. Closing at once would reset
// the connection, and the client would report that instead of the response.
type conn struct {
	*net.TCPConn
	lingers bool
}

// lingerTime limits how long Close keeps reading and discarding a refused body.
const lingerTime = 30 * time.Second

func linger(c net.Conn) {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	if c, ok := c.(*conn); ok {
		c.lingers = true
	}
}

func (c *conn) Close() error {
	if c.lingers && c.CloseWrite() == nil {
		for end := time.Now().Add(lingerTime); time.Now().Before(end) && c.SetReadDeadline(time.Now().Add(time.Second)) == nil; {
			if _, err := io.CopyN(io.Discard, c.TCPConn, 32<<10); err != nil {
				break
			}
		}
	}
	return c.TCPConn.Close()
}
