package objects

import (
	"encoding/hex"
	"errors"
	"hash"
	"io"
	"strings"

	"github.com/versity/versitygw/s3api/middlewares"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
)

// A Body is the bytes of a new object. Its Reader may report a wrong signature or checksum instead of io.EOF.
type Body struct {
	Reader io.Reader
	Size   int64
	// MD5, if set, is the sum that Reader checks, in hexadecimal.
	MD5 string
	// Checksum names the algorithm to use. If it also has a value, the computed checksum must match.
	Checksum Checksum
	// Buffer is the memory through which the bytes pass.
	Buffer []byte
	// Await, if not nil, is called each time before Buffer is filled.
	Await func()
	// Got, if not nil, is called with the number of bytes each time after Buffer was filled.
	Got func(n int)
	// Blame, if not nil, translates Reader's errors before they are returned.
	Blame func(error) error
}

// An intake reads a Body, and computes its digest.
type intake struct {
	Body
	left     int64
	md5      hash.Hash // nil: Body.MD5 is known
	checksum func() string
	end      func() // releases the MD5 hasher; call it after the last use
}

func (s *Store) newIntake(b Body) (*intake, error) {
	in := &intake{Body: b, left: b.Size, checksum: func() string { return "" }, end: func() {}}
	if r, ok := b.Reader.(middlewares.ChecksumReader); ok && r.Algorithm() != "" && strings.EqualFold(r.Algorithm(), b.Checksum.Algorithm) {
		in.checksum = r.Checksum // the checksum comes in a trailer, which the reader verifies
	} else if b.Checksum.Algorithm != "" {
		r, err := utils.NewHashReader(b.Reader, b.Checksum.Value, hashType(b.Checksum.Algorithm))
		if err != nil {
			return nil, s3err.GetAPIError(s3err.ErrInvalidChecksumAlgorithm)
		}
		in.Reader, in.checksum = r, r.Sum
	}
	if b.MD5 == "" {
		in.md5, in.end = s.md5s.get(b.Size)
	}
	return in, nil
}

func hashType(algorithm string) utils.HashType { return utils.HashType(strings.ToLower(algorithm)) }

// next reads the next buffer of the body, and reports whether it is the last. The last one is returned only after all
// checks of the body have passed.
func (in *intake) next() (p []byte, last bool, err error) {
	if in.Await != nil {
		in.Await()
	}
	n := 0
	for n < len(in.Buffer) && err == nil {
		var more int
		more, err = in.Reader.Read(in.Buffer[n:])
		n += more
	}
	if in.Got != nil {
		in.Got(n)
	}
	last = errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	switch in.left -= int64(n); {
	case err != nil && !last && in.Blame != nil:
		return nil, false, in.Blame(err)
	case err != nil && !last:
		return nil, false, err
	case in.left < 0 || last && (in.left > 0 || in.Checksum.Algorithm != "" && in.checksum() == ""):
		return nil, false, s3err.GetAPIError(s3err.ErrIncompleteBody)
	case in.md5 != nil:
		in.md5.Write(in.Buffer[:n])
	}
	return in.Buffer[:n], last, nil
}

// digest returns the body's digest. Call it after next has returned the last buffer.
func (in *intake) digest() Digest {
	d := Digest{ETag: in.MD5, Checksum: Checksum{in.Checksum.Algorithm, in.checksum()}}
	if in.md5 != nil {
		d.ETag = hex.EncodeToString(in.md5.Sum(nil))
	}
	return d
}

// digestOf reads a body only for its digest.
func (s *Store) digestOf(b Body) (Digest, error) {
	in, err := s.newIntake(b)
	if err != nil {
		return Digest{}, err
	}
	defer in.end()
	for last := false; !last; {
		if _, last, err = in.next(); err != nil {
			return Digest{}, err
		}
	}
	return in.digest(), nil
}
