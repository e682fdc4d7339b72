package s3load

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"hash"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"
)

// An Endpoint is an S3 service and a key for it. Buckets are named in the path.
type Endpoint struct {
	URL                                 *url.URL
	Region, AccessKey, SecretKey, Token string
}

// A conn is one connection to an endpoint, for one goroutine. The load shares the processors with the servers, so a
// conn does less than an SDK: it sends a request in one system call, signs no payload, keeps its signing key, and
// never tries again.
type conn struct {
	Endpoint
	net   net.Conn // nil before the first request, and after the server has closed it
	in    *bufio.Reader
	head  []byte       // buffer for the request's headers
	piece []byte       // buffer for a piece of a GET's payload
	page  bytes.Buffer // buffer for a page of a listing
	day   string       // the day for which mac's signing key is valid
	mac   hash.Hash
}

// requestTimeout ends a run whose server hangs.
const requestTimeout = 2 * time.Minute

// do sends a request, and passes a successful response to read, if read is not nil. The path must not need escaping,
// and the query must be in canonical form.
func (c *conn) do(method, path, query string, body []byte, read func(*http.Response) error) (err error) {
	defer func() {
		if err != nil {
			c.close()
			err = fmt.Errorf("%s %s: %w", method, path, err)
		}
	}()
	if err := c.dial(); err != nil {
		return err
	}
	now := time.Now()
	if err := c.net.SetDeadline(now.Add(requestTimeout)); err != nil {
		return err
	}
	c.sign(method, path, query, len(body), now)
	// A server that refuses a request may close the connection before it has the body. Its answer then says more than
	// the failed write.
	_, unsent := (&net.Buffers{c.head, body}).WriteTo(c.net)
	r, err := http.ReadResponse(c.in, &http.Request{Method: method})
	if err != nil {
		return cmp.Or(unsent, err)
	}
	if r.StatusCode/100 != 2 {
		text, _ := io.ReadAll(io.LimitReader(r.Body, 4096))
		return fmt.Errorf("%s: %s: %s", r.Status, element(text, "Code"), element(text, "Message"))
	}
	if read != nil {
		if err := read(r); err != nil {
			return err
		}
	}
	if err = r.Body.Close(); r.Close {
		c.close()
	}
	return cmp.Or(unsent, err)
}

func (c *conn) dial() (err error) {
	if c.net != nil {
		return nil
	}
	d, address := &net.Dialer{Timeout: 10 * time.Second}, net.JoinHostPort(c.URL.Hostname(), cmp.Or(c.URL.Port(), c.URL.Scheme))
	dial := d.Dial
	if c.URL.Scheme == "https" {
		dial = (&tls.Dialer{NetDialer: d}).Dial
	}
	if c.net, err = dial("tcp", address); err == nil {
		c.in = bufio.NewReaderSize(c.net, 16<<10) // a small object arrives in one read
	}
	return err
}

func (c *conn) close() {
	if c.net != nil {
		c.net.Close()
		c.net = nil
	}
}

// sign writes the head of a request, with AWS Signature Version 4.
func (c *conn) sign(method, path, query string, size int, now time.Time) {
	date := now.UTC().Format("20060102T150405Z")
	if day := date[:8]; day != c.day {
		c.day, c.mac = day, hmac.New(sha256.New, []byte("AWS4"+c.SecretKey))
		for _, part := range []string{day, c.Region, "s3", "aws4_request"} {
			c.mac.Write([]byte(part))
			c.mac = hmac.New(sha256.New, c.mac.Sum(nil))
		}
	}
	scope := c.day + "/" + c.Region + "/s3/aws4_request"
	names, token, tokenLine := "host;x-amz-content-sha256;x-amz-date", "", ""
	if c.Token != "" {
		names, token, tokenLine = names+";x-amz-security-token", "x-amz-security-token:"+c.Token+"\n", "X-Amz-Security-Token: "+c.Token+"\r\n"
	}
	c.head = fmt.Appendf(c.head[:0], "%s\n%s\n%s\nhost:%s\nx-amz-content-sha256:UNSIGNED-PAYLOAD\nx-amz-date:%s\n%s\n%s\nUNSIGNED-PAYLOAD",
		method, path, query, c.URL.Host, date, token, names)
	c.mac.Reset()
	fmt.Fprintf(c.mac, "AWS4-HMAC-SHA256\n%s\n%s\n%x", date, scope, sha256.Sum256(c.head))
	if query != "" {
		path += "?" + query
	}
	c.head = fmt.Appendf(c.head[:0], "%s %s HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\nX-Amz-Content-Sha256: UNSIGNED-PAYLOAD\r\nX-Amz-Date: %s\r\n%s"+
		"Authorization: AWS4-HMAC-SHA256 Credential=%s/%s, SignedHeaders=%s, Signature=%x\r\n\r\n",
		method, path, c.URL.Host, size, date, tokenLine, c.AccessKey, scope, names, c.mac.Sum(nil))
}

// element returns the text of the first element with that name. encoding/xml would cost more than some servers spend
// on a listing.
func element(xml []byte, name string) []byte {
	_, rest, _ := bytes.Cut(xml, []byte("<"+name+">"))
	text, _, _ := bytes.Cut(rest, []byte("<"))
	return text
}
