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

// conditions are those of a request, or of its source if it copies.
type conditions struct {
	match, noneMatch     string
	modified, unmodified time.Time
}

// header returns all lines of a header as one list.
func (r *request) header(name string) string {
	return string(bytes.Join(r.http.Request.Header.PeekAll(name), []byte(",")))
}

// conditions returns those in the headers whose names have a prefix.
func (r *request) conditions(prefix string) conditions {
	return conditions{
		r.header(prefix + "If-Match"), r.header(prefix + "If-None-Match"),
		dateOf(r.header(prefix + "If-Modified-Since")), dateOf(r.header(prefix + "If-Unmodified-Since")),
	}
}

// dateOf returns the zero time for a text that is no date of HTTP. Such a condition is ignored.
func dateOf(text string) (t time.Time) {
	if text != "" {
		t, _ = http.ParseTime(text)
	}
	return t
}

// lastModified returns the time of an object as its header has it.
func lastModified(o *objects.Object) time.Time { return o.Modified.Truncate(time.Second) }

// matches reports whether a list of ETags has that of an object. A weak one, like W/"1f", never matches.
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

// excludes reports whether If-None-Match has the ETag of an object. A proxy that compresses may have made it weak.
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

// checkRead is forRead for a GET or HEAD. A refusal has the headers with which a cache renews its copy.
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

// deletion returns the deletion of an object that also has some size and time, as far as these are given.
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

// sizeAndTime returns what a DELETE demands of its object beside the conditions of HTTP.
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
