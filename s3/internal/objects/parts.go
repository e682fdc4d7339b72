package objects

import (
	"cmp"
	"context"
	"crypto/md5"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"

	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/base/random"
)

// S3's limits of a multipart upload.
const (
	maxParts = 10_000
	minPart  = 5 << 20 // except for the last part
)

func partName(number int) string { return fmt.Sprintf("%05d", number) }

// PartNumber returns the number of a part.
func (o *Object) PartNumber() int {
	n, _ := strconv.Atoi(o.Key)
	return n
}

// Put stores a part.
func (p *Parts) Put(ctx context.Context, number int, body Body) (*Object, error) {
	if given := body.Checksum.Algorithm; p.Algorithm != "" && given != "" && given != p.Algorithm {
		return nil, s3err.GetChecksumTypeMismatchErr(types.ChecksumAlgorithm(p.Algorithm), types.ChecksumAlgorithm(given))
	}
	body.Checksum.Algorithm = cmp.Or(p.Algorithm, body.Checksum.Algorithm)
	return p.dir.Put(ctx, Target{Key: partName(number)}, body)
}

// Copy stores a part as Bucket.Copy does.
func (p *Parts) Copy(ctx context.Context, number int, src *Reader, off, n int64, buffer []byte) (*Object, error) {
	return p.dir.Copy(ctx, Target{Key: partName(number)}, src, off, n, p.Algorithm, buffer)
}

// List returns a page of parts whose numbers are greater than after, and reports whether more follow.
func (p *Parts) List(ctx context.Context, after, most int) (parts []*Object, more bool, err error) {
	page, err := p.dir.List(ctx, Query{Delimiter: "/", After: partName(min(after, maxParts)), Most: most, Listing: random.Uint64()})
	for _, o := range page.Objects {
		if o.Key == partName(o.PartNumber()) {
			parts = append(parts, o)
		}
	}
	return parts, page.Next != "", err
}

// A Part is what a client says of a part when it completes an upload.
type Part struct {
	Number int
	Digest
}

// A Completion ends an upload.
type Completion struct {
	Parts    []Part
	If       func(*Object) error // as in Target
	Size     *int64              // the expected size of the object, or nil
	Checksum Checksum            // the expected checksum, or zero
	Type     string              // the type of Checksum, or ""
}

// Complete assembles the object by cloning the parts, and ends the upload. A client that has lost the response can
// safely repeat the request.
func (b *Bucket) Complete(ctx context.Context, key, id string, c Completion) (*Object, error) {
	p, err := b.Upload(ctx, key, id)
	o, _ := b.object(ctx, key)
	if o == nil || o.upload != id || id == "" {
		if err == nil {
			o, err = p.complete(ctx, c)
		}
		if err != nil {
			return nil, err
		}
	} else if !o.isJoinedFrom(c.Parts) {
		return nil, s3err.GetNoSuchUploadErr(id)
	}
	if p != nil {
		_ = b.s.end(ctx, p.Upload) // the object is complete, and any leftovers will expire
	}
	return o, nil
}

// isJoinedFrom reports whether the object was assembled from these parts, as far as its metadata tells. That
// distinguishes a repeated Complete from a different one, which must fail.
func (o *Object) isJoinedFrom(parts []Part) bool {
	if o.HasMD5() {
		return o.ETag == joinETags(parts)
	}
	spans := o.Spans()
	return spans == nil || len(spans) == len(parts)
}

// joinETags returns S3's ETag for a multipart object, or "" if any part was copied without an MD5.
func joinETags(parts []Part) string {
	var sums []byte
	for _, p := range parts {
		sum, err := hex.DecodeString(p.ETag)
		if err != nil || len(sum) != md5.Size {
			return ""
		}
		sums = append(sums, sum...)
	}
	return fmt.Sprintf("%x-%d", md5.Sum(sums), len(parts))
}

func (p *Parts) complete(ctx context.Context, c Completion) (*Object, error) {
	parts, err := p.choose(ctx, c.Parts)
	if err != nil {
		return nil, err
	}
	d, err := p.digest(parts, c)
	if err != nil {
		return nil, err
	}
	size := int64(0)
	for _, o := range parts {
		size += o.Size
	}
	if c.Size != nil && *c.Size != size {
		return nil, s3err.GetIncorrectMpObjectSizeErr(*c.Size, size)
	}
	t := Target{Key: p.Key, Meta: Meta{}, If: c.If}
	t.Meta.setParts(parts, d.Checksum.Algorithm)
	maps.Copy(t.Meta, p.Meta)
	return p.bucket.write(ctx, t, client.OpenJoined, func(f *resume.File) (Digest, error) {
		at := int64(0)
		for _, o := range parts {
			if err := p.join(ctx, o, f, at); err != nil {
				return d, err
			}
			at += o.Size
		}
		return d, nil
	})
}

// choose returns the parts that a client names.
func (p *Parts) choose(ctx context.Context, wanted []Part) (parts []*Object, _ error) {
	all, _, err := p.List(ctx, 0, maxParts)
	if err != nil {
		return nil, err
	}
	byNumber := map[int]*Object{}
	for _, o := range all {
		byNumber[o.PartNumber()] = o
	}
	for i, w := range wanted {
		o := byNumber[w.Number]
		switch {
		case i > 0 && w.Number <= wanted[i-1].Number:
			return nil, s3err.GetAPIError(s3err.ErrInvalidPartOrder)
		case o == nil || !o.stored || !o.HasETag(w.ETag) || w.Checksum.Value != "" && w.Checksum != o.Checksum:
			return nil, s3err.GetInvalidPartErr(p.ID, int32(w.Number), w.ETag)
		case i < len(wanted)-1 && o.Size < minPart:
			return nil, s3err.GetEntityTooSmallErr(o.Size, minPart)
		}
		parts = append(parts, o)
	}
	return parts, nil
}

// join clones the part o into f at offset at. It fails if the part has been replaced meanwhile.
func (p *Parts) join(ctx context.Context, o *Object, f *resume.File, at int64) error {
	r, err := p.dir.Open(ctx, o.Key)
	if err == nil {
		defer r.Close()
		if r.ETag == o.ETag {
			return r.share(ctx, 0, f, at, o.Size)
		}
	} else if !errors.Is(err, errNoSuchKey) {
		return err
	}
	return s3err.GetInvalidPartErr(p.ID, int32(o.PartNumber()), o.ETag)
}

// digest computes the object's ETag and checksum from its parts, and verifies the checksum that the client gave.
func (p *Parts) digest(parts []*Object, c Completion) (d Digest, err error) {
	d = Digest{ETag: joinETags(c.Parts), upload: p.ID}
	if c.Type != "" && p.Type != "" && c.Type != p.Type {
		return d, s3err.GetChecksumTypeMismatchOnMpErr(types.ChecksumType(p.Type))
	}
	algorithm := cmp.Or(p.Algorithm, c.Checksum.Algorithm)
	if algorithm == "" {
		return d, nil
	}
	whole := cmp.Or(p.Type, c.Type) == string(types.ChecksumTypeFullObject) || algorithm == string(types.ChecksumAlgorithmCrc64nvme)
	if d.Checksum, err = joinChecksums(algorithm, whole, parts); err != nil {
		return d, err
	}
	value, _, _ := strings.Cut(d.Checksum.Value, "-")
	if want := c.Checksum; want.Value != "" && want != d.Checksum && want != (Checksum{algorithm, value}) {
		return d, s3err.GetChecksumBadDigestErr(types.ChecksumAlgorithm(want.Algorithm))
	}
	return d, nil
}

// joinChecksums combines the parts' checksums. If whole is set, the result is the checksum of all data (FULL_OBJECT);
// otherwise it is a checksum of the checksums (COMPOSITE).
func joinChecksums(algorithm string, whole bool, parts []*Object) (sum Checksum, err error) {
	sum = parts[0].Checksum
	var composite *utils.CompositeChecksumReader
	if !whole {
		composite, err = utils.NewCompositeChecksumReader(hashType(algorithm))
	}
	for i, o := range parts {
		switch {
		case err != nil || o.Checksum.Algorithm != algorithm:
			return sum, s3err.GetChecksumTypeMismatchErr(types.ChecksumAlgorithm(algorithm), types.ChecksumAlgorithm(o.Checksum.Algorithm))
		case !whole:
			err = composite.Process(o.Checksum.Value)
		case i > 0:
			sum.Value, err = utils.AddCRCChecksum(types.ChecksumAlgorithm(algorithm), sum.Value, o.Checksum.Value, o.Size)
		}
	}
	if !whole {
		sum.Value = fmt.Sprintf("%s-%d", composite.Sum(), len(parts))
	}
	return sum, err
}
