package gateway

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	vgw "github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3err"

	"rfs/s3/internal/objects"
)

// The metadata and checksums of requests.

// defaultType is the content type of an object that has none.
const defaultType = "binary/octet-stream"

// headers holds the HTTP headers that are stored with an object.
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

// withoutChunks removes "aws-chunked" from a Content-Encoding, because it describes the request and not the object.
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

// checksumIn extracts the checksum from an SDK message. If there is none, the result has only the given algorithm.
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

// checksumType returns the type of a checksum, or "" if the checksum is empty or has an unknown algorithm.
func checksumType(c objects.Checksum) types.ChecksumType {
	switch {
	case c.Value == "" || !slices.Contains(algorithms, types.ChecksumAlgorithm(c.Algorithm)):
		return ""
	case strings.Contains(c.Value, "-"):
		return types.ChecksumTypeComposite
	}
	return types.ChecksumTypeFullObject
}
