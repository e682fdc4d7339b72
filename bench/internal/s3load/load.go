package s3load

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"html"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
)

// A load sends requests for the objects below a prefix that only it uses.
type load struct {
	Endpoint
	bucket, prefix string
	conns          int
}

// A set is numbered objects of one size, in one directory.
type set struct {
	dir  string
	size int
}

var large, small, listed = set{"large", 10 << 20}, set{"small", 10 << 10}, set{"listed", 0}

// noise holds the content of all objects. Each object starts at a different offset, so that a mix-up is detected.
var noise = sync.OnceValue(func() []byte {
	p := make([]byte, 2*large.size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(p)
	return p
})

func (s set) content(i int) []byte { return noise()[i*8%large.size:][:s.size] }

func (l *load) key(s set, i int) string  { return fmt.Sprintf("%s%s/%09d", l.prefix, s.dir, i) }
func (l *load) path(s set, i int) string { return "/" + l.bucket + "/" + l.key(s, i) }

// An op is a request for object i of a set.
type op func(l *load, c *conn, s set, i int) error

func (l *load) put(c *conn, s set, i int) error {
	return c.do("PUT", l.path(s, i), "", s.content(i), nil)
}

func (l *load) delete(c *conn, s set, i int) error { return c.do("DELETE", l.path(s, i), "", nil, nil) }

func (l *load) head(c *conn, s set, i int) error {
	return c.do("HEAD", l.path(s, i), "", nil, s.checkSize)
}

func (s set) checkSize(r *http.Response) error {
	if r.ContentLength != int64(s.size) {
		return fmt.Errorf("the object has %d bytes, and %d were put", r.ContentLength, s.size)
	}
	return nil
}

// get reads an object, and compares its first piece, which is all of a small one. verify compares all pieces.
func (l *load) get(c *conn, s set, i int) error    { return l.read(c, s, i, pieceSize) }
func (l *load) verify(c *conn, s set, i int) error { return l.read(c, s, i, s.size) }

// pieceSize is small enough for the processor's cache.
const pieceSize = 256 << 10

func (l *load) read(c *conn, s set, i, compared int) error {
	if c.piece == nil {
		c.piece = make([]byte, pieceSize)
	}
	return c.do("GET", l.path(s, i), "", nil, func(r *http.Response) error {
		if err := s.checkSize(r); err != nil {
			return err
		}
		for at := 0; at < s.size; at += pieceSize {
			p := c.piece[:min(pieceSize, s.size-at)]
			if _, err := io.ReadFull(r.Body, p); err != nil {
				return err
			}
			if at < compared && !bytes.HasPrefix(s.content(i)[at:], p) {
				return fmt.Errorf("the bytes from %d to %d are not those that were put", at, at+len(p))
			}
		}
		return nil
	})
}

// each calls f for 0 to n-1, spread over all connections, until ctx ends. It never interrupts a request, so exactly
// the numbers below done were sent, and no PUT can arrive after the cleanup.
func (l *load) each(ctx context.Context, n int, f func(c *conn, i int) error) (done int, err error) {
	var next atomic.Int64
	g, ctx := errgroup.WithContext(ctx)
	for range min(l.conns, n) {
		g.Go(func() error {
			c := &conn{Endpoint: l.Endpoint}
			defer c.close()
			for {
				i := int(next.Add(1)) - 1
				if i >= n {
					return nil
				}
				if err := f(c, i); err != nil || ctx.Err() != nil {
					return err
				}
			}
		})
	}
	err = g.Wait()
	return min(int(next.Load()), n), err
}

// run applies an op to the first n objects of a set, using l.each.
func (l *load) run(ctx context.Context, do op, s set, n int) (done int, err error) {
	return l.each(ctx, n, func(c *conn, i int) error { return do(l, c, s, i) })
}

// list reads the listing of a set with n objects until ctx ends, and returns how many keys it has seen. They must be
// complete and in order.
func (l *load) list(ctx context.Context, s set, n int) (seen int, err error) {
	whole, err := l.keys(ctx, l.prefix+s.dir+"/", func(key []byte) error {
		if want := l.key(s, seen); string(key) != want {
			return fmt.Errorf("the listing has %s where %s belongs", key, want)
		}
		seen++
		return nil
	})
	if whole && seen != n {
		err = fmt.Errorf("the listing has %d keys, and %d were put", seen, n)
	}
	return seen, err
}

// keys calls f for each key with the prefix, page after page (ListObjectsV2), until ctx ends.
func (l *load) keys(ctx context.Context, prefix string, f func(key []byte) error) (whole bool, err error) {
	c := &conn{Endpoint: l.Endpoint}
	defer c.close()
	for query := (url.Values{"list-type": {"2"}, "prefix": {prefix}}); ; {
		c.page.Reset()
		err := c.do("GET", "/"+l.bucket, strings.ReplaceAll(query.Encode(), "+", "%20"), nil, func(r *http.Response) error {
			_, err := c.page.ReadFrom(r.Body)
			return err
		})
		if err != nil {
			return false, err
		}
		for _, entry := range bytes.Split(c.page.Bytes(), []byte("<Contents>"))[1:] {
			if err := f(element(entry, "Key")); err != nil {
				return false, err
			}
		}
		token := element(c.page.Bytes(), "NextContinuationToken")
		if len(token) == 0 || ctx.Err() != nil {
			return len(token) == 0, nil
		}
		query.Set("continuation-token", html.UnescapeString(string(token)))
	}
}

// onBucket sends one request for the bucket.
func (l *load) onBucket(method string) error {
	var body []byte
	if method == "PUT" && l.Region != defaultRegion {
		body = fmt.Appendf(nil, "<CreateBucketConfiguration><LocationConstraint>%s</LocationConstraint></CreateBucketConfiguration>", l.Region)
	}
	c := &conn{Endpoint: l.Endpoint}
	defer c.close()
	return c.do(method, "/"+l.bucket, "", body, nil)
}

// clear removes all objects of the load.
func (l *load) clear() error {
	ctx := context.Background() // it also runs after Ctrl-C
	var keys []string
	_, err := l.keys(ctx, l.prefix, func(key []byte) error {
		if !bytes.HasPrefix(key, []byte(l.prefix)) {
			return fmt.Errorf("the listing of %s has %s", l.prefix, key)
		}
		keys = append(keys, string(key))
		return nil
	})
	_, failed := l.each(ctx, len(keys), func(c *conn, i int) error { return c.do("DELETE", "/"+l.bucket+"/"+keys[i], "", nil, nil) })
	if err = errors.Join(err, failed); err != nil {
		return fmt.Errorf("objects may be left in s3://%s/%s: %w", l.bucket, l.prefix, err)
	}
	return nil
}
