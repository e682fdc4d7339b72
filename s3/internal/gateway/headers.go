package gateway

import (
	"cmp"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	vgw "github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3err"

	"rfs/s3/internal/objects"
)

// The metadata, checksums and conditions of requests.

// defaultType is the content type of an object that has none.
const defaultType = "binary/octet-stream"

// headers are those that are stored with an object.
type headers struct{ cacheControl, disposition, encoding, language, typ, expires *string }

// metaOf returns the metadata of a new object.
func metaOf(h headers, user map[string]string, tagging *string) (objects.Meta, error) {
	m := objects.Meta{}
	m.SetHeader("cache-control", aws.ToString(h.cacheControl))
	m.SetHeader("content-disposition", aws.ToString(h.disposition))
	m.SetHeader("content-encoding", withoutChunks(aws.ToString(h.encoding)))
	m.SetHeader("content-language", aws.ToString(h.language))
	m.SetHeader("expires", aws.ToString(h.expires))
	if typ := aws.ToString(h.typ); typ != defaultType {
		m.SetHeader("content-type", typ)
	}
	return m, cmp.Or(m.SetUser(user), setTags(m, tagging))
}

// withoutChunks returns a content encoding without the one that only the request has.
func withoutChunks(encoding string) string {
	all := slices.DeleteFunc(strings.Split(encoding, ","), func(s string) bool { return strings.TrimSpace(s) == "aws-chunked" })
	return strings.TrimSpace(strings.Join(all, ","))
}

// maxTags is S3's limit for an object.
const maxTags = 10

func setTags(m objects.Meta, tagging *string) error {
	tags, err := vgw.ParseObjectTags(aws.ToString(tagging))
	if len(tags) > maxTags {
		return s3err.GetAPIError(s3err.ErrObjectTaggingLimited)
	}
	m.SetTags(tags)
	return err
}

func quoted(etag string) *string { return new(`"` + etag + `"`) }

// The messages of the SDK have a field for each algorithm, such as ChecksumCRC32.

var algorithms = types.ChecksumAlgorithm("").Values()

// checksumIn returns the checksum in a message. Without a value it has the algorithm that is given.
func checksumIn(message any, algorithm types.ChecksumAlgorithm) objects.Checksum {
	v, fields := reflect.ValueOf(message).Elem(), algorithms
	if algorithm != "" {
		fields = []types.ChecksumAlgorithm{algorithm}
	}
	for _, name := range fields {
		if f := v.FieldByName("Checksum" + string(name)); f.IsValid() && !f.IsNil() {
			return objects.Checksum{Algorithm: string(name), Value: f.Elem().String()}
		}
	}
	return objects.Checksum{Algorithm: string(algorithm)}
}

// putChecksum puts a checksum into a message, and returns its type.
func putChecksum(message any, c objects.Checksum) types.ChecksumType {
	typ := checksumType(c)
	if typ != "" {
		if f := reflect.ValueOf(message).Elem().FieldByName("Checksum" + c.Algorithm); f.IsValid() {
			f.Set(reflect.ValueOf(&c.Value))
		}
	}
	return typ
}

// checksumType returns the type of a checksum, or "" if it is none.
func checksumType(c objects.Checksum) types.ChecksumType {
	switch {
	case c.Value == "" || !slices.Contains(algorithms, types.ChecksumAlgorithm(c.Algorithm)):
		return ""
	case strings.Contains(c.Value, "-"):
		return types.ChecksumTypeComposite
	}
	return types.ChecksumTypeFullObject
}

// conditions are those of a request, or of its source if it copies.
type conditions struct {
	match, noneMatch     string
	modified, unmodified time.Time
}

// conditions returns those in the headers whose names have a prefix.
func (r *request) conditions(prefix string) (c conditions) {
	header := func(name string) string { return string(r.http.Request.Header.Peek(prefix + name)) }
	c.match, c.noneMatch = header("If-Match"), header("If-None-Match")
	for name, t := range map[string]*time.Time{"If-Modified-Since": &c.modified, "If-Unmodified-Since": &c.unmodified} {
		if text := header(name); text != "" {
			*t, _ = http.ParseTime(text) // a date that is none is ignored
		}
	}
	return c
}

// matches reports whether a list of ETags has that of an object.
func matches(list string, o *objects.Object) bool {
	for etag := range strings.SplitSeq(list, ",") {
		if etag = strings.Trim(etag, `" `); etag == "*" || etag == o.ETag {
			return true
		}
	}
	return false
}

var errNotModified = s3err.GetAPIError(s3err.ErrNotModified)

// forRead evaluates the conditions in the order of RFC 9110, section 13.2.2.
func (c conditions) forRead(o *objects.Object) error {
	modified := o.Modified.Truncate(time.Second)
	switch {
	case c.match != "" && !matches(c.match, o):
		return s3err.GetPreconditionFailedErr(s3err.ConditionIfMatch)
	case c.match == "" && !c.unmodified.IsZero() && modified.After(c.unmodified):
		return s3err.GetPreconditionFailedErr(s3err.ConditionIfUnmodifiedSince)
	case c.noneMatch != "" && matches(c.noneMatch, o), c.noneMatch == "" && !c.modified.IsZero() && !modified.After(c.modified):
		return errNotModified
	}
	return nil
}

// forWrite returns the function for objects.Target.If.
func (c conditions) forWrite() func(*objects.Object) error {
	if c.match == "" && c.noneMatch == "" {
		return nil
	}
	return func(o *objects.Object) error {
		switch {
		case c.match != "" && o == nil:
			return s3err.GetAPIError(s3err.ErrNoSuchKey)
		case c.match != "" && !matches(c.match, o):
			return s3err.GetPreconditionFailedErr(s3err.ConditionIfMatch)
		case c.noneMatch != "" && o != nil && matches(c.noneMatch, o):
			return s3err.GetPreconditionFailedErr(s3err.ConditionIfNoneMatch)
		}
		return nil
	}
}
