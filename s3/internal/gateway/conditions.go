package gateway

import (
	"bytes"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/versity/versitygw/s3err"

	"rfs/s3/internal/objects"
)

// The gateway reads the conditions of a request by itself, as RFC 9110, section 13, describes them: versitygw drops
// those that it cannot parse. As in S3, an ETag may lack its quotes, and If-Match without an object gets 404.

// conditions holds the If-* headers of a request, or those for the source of a copy.
type conditions struct {
	match, noneMatch     string
	modified, unmodified time.Time
}

// header returns all lines of a header as one list.
func (r *request) header(name string) string {
	return string(bytes.Join(r.http.Request.Header.PeekAll(name), []byte(",")))
}

// conditions parses the If-* headers. prefix is "", or "X-Amz-Copy-Source-" for the source of a copy.
func (r *request) conditions(prefix string) conditions {
	return conditions{
		r.header(prefix + "If-Match"), r.header(prefix + "If-None-Match"),
		dateOf(r.header(prefix + "If-Modified-Since")), dateOf(r.header(prefix + "If-Unmodified-Since")),
	}
}

// dateOf parses an HTTP date. For anything else it returns the zero time, so that the condition is ignored.
func dateOf(text string) (t time.Time) {
	if text != "" {
		t, _ = http.ParseTime(text)
	}
	return t
}

// lastModified returns an object's mtime in whole seconds, as in the Last-Modified header.
func lastModified(o *objects.Object) time.Time { return o.Modified.Truncate(time.Second) }

// matches reports whether a list of ETags contains the object's. A weak ETag, like W/"1f", never matches.
func matches(list string, o *objects.Object) bool {
	for etag := range strings.SplitSeq(list, ",") {
		if etag = strings.Trim(etag, "\" \t"); etag == "*" || o.HasETag(etag) {
			return true
		}
	}
	return false
}

// holds evaluates If-Match or, without it, If-Unmodified-Since.
func (c conditions) holds(o *objects.Object) error {
	switch {
	case c.match != "" && !matches(c.match, o):
		return s3err.GetPreconditionFailedErr(s3err.ConditionIfMatch)
	case c.match == "" && !c.unmodified.IsZero() && lastModified(o).After(c.unmodified):
		return s3err.GetPreconditionFailedErr(s3err.ConditionIfUnmodifiedSince)
	}
	return nil
}

// excludes reports whether If-None-Match contains the object's ETag. Weak ETags count, because a compressing proxy may
// have weakened it.
func (c conditions) excludes(o *objects.Object) bool {
	return matches(strings.ReplaceAll(c.noneMatch, `W/"`, `"`), o)
}

var errNotModified = s3err.GetAPIError(s3err.ErrNotModified)

// forRead evaluates the conditions in the order of section 13.2.2.
func (c conditions) forRead(o *objects.Object) error {
	err := c.holds(o)
	if err == nil && (c.excludes(o) || c.noneMatch == "" && !c.modified.IsZero() && !lastModified(o).After(c.modified)) {
		return errNotModified
	}
	return err
}

// checkRead evaluates the conditions of a GET or HEAD. If they fail, it sets the response headers that a cache needs
// to revalidate its copy.
func (r *request) checkRead(o *objects.Object) error {
	err := r.conditions("").forRead(o)
	if h := &r.http.Response.Header; err != nil {
		h.Set("ETag", *quoted(o.ETag))
		h.Set("Last-Modified", o.Modified.UTC().Format(http.TimeFormat))
		for _, name := range []string{"Cache-Control", "Expires"} {
			if value := o.Meta.Header(strings.ToLower(name)); value != "" && errors.Is(err, errNotModified) {
				h.Set(name, value)
			}
		}
	}
	return err
}

// wantsRange evaluates If-Range. A client that resumes the download of another version gets the whole object.
func (r *request) wantsRange(o *objects.Object) bool {
	had := r.header("If-Range")
	return had == "" || o.HasETag(strings.Trim(had, `"`)) || dateOf(had).Equal(lastModified(o))
}

// forWrite returns the function for objects.Target.If.
func (c conditions) forWrite() func(*objects.Object) error {
	if c.match == "" && c.noneMatch == "" && c.unmodified.IsZero() {
		return nil
	}
	return c.allowWrite
}

// allowWrite evaluates the conditions of a request that replaces or deletes an object, which may be nil.
func (c conditions) allowWrite(o *objects.Object) error {
	switch {
	case o == nil && c.match != "":
		return s3err.GetAPIError(s3err.ErrNoSuchKey)
	case o == nil:
		return nil
	case c.excludes(o):
		return s3err.GetPreconditionFailedErr(s3err.ConditionIfNoneMatch)
	}
	return c.holds(o)
}

// deletion builds a Deletion with these conditions. If size or modified is not nil, the object must match it, too.
func (c conditions) deletion(key string, size *int64, modified *time.Time) objects.Deletion {
	d := objects.Deletion{Key: strings.Clone(key), If: c.forWrite()}
	if size != nil || modified != nil {
		d.If = func(o *objects.Object) error {
			switch {
			case o != nil && size != nil && *size != o.Size:
				return s3err.GetPreconditionFailedErr(s3err.ConditionIfMatchSize)
			case o != nil && modified != nil && modified.Unix() != o.Modified.Unix():
				return s3err.GetPreconditionFailedErr(s3err.ConditionIfMatchLastModTime)
			}
			return c.allowWrite(o)
		}
	}
	return d
}

// sizeAndTime parses the S3-specific conditions of a DELETE: the expected size and modification time.
func (r *request) sizeAndTime() (size *int64, modified *time.Time, _ error) {
	if text := r.header("X-Amz-If-Match-Size"); text != "" {
		n, err := strconv.ParseInt(text, 10, 64)
		if size = &n; err != nil {
			return nil, nil, invalidArgument("x-amz-if-match-size needs a number of bytes.")
		}
	}
	if text := r.header("X-Amz-If-Match-Last-Modified-Time"); text != "" {
		t, err := time.Parse(time.RFC1123, text)
		if err != nil {
			t, err = time.Parse(time.RFC3339, text)
		}
		if modified = &t; err != nil {
			return nil, nil, invalidArgument("x-amz-if-match-last-modified-time needs a date, as Last-Modified has it.")
		}
	}
	return size, modified, nil
}
