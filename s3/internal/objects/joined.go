package objects

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"rfs/raftmeta/attr"
)

// An object remembers the sizes and checksums of the parts from which it was joined.

// A Span is the bytes of an object that were one part.
type Span struct {
	Offset, Size int64
	Checksum     Checksum
}

// maxSums limits the total size of the parts' checksums, because every HEAD reads them. It holds the CRC32s of 2 048
// parts.
const maxSums = 8 << 10

// setParts records the sizes and checksums of the parts, unless they are too large for their extended attributes.
func (m Meta) setParts(parts []*Object, algorithm string) {
	var sizes []int64
	var sums []byte
	for _, o := range parts {
		sizes = append(sizes, o.Size)
		// The values are valid, since the object's checksum was computed from them.
		sums, _ = base64.StdEncoding.AppendDecode(sums, []byte(o.Checksum.Value))
	}
	if text := encodeSizes(sizes); len(text) <= attr.MaxXattr {
		m[partsName] = text
	}
	if algorithm != "" && len(sums) <= maxSums {
		m[sumsName] = sums
	}
}

// Spans returns the parts from which the object was joined, or nil.
func (o *Object) Spans() (spans []Span) {
	sizes, sums, at := o.partSizes(), o.Meta[sumsName], int64(0)
	for i, size := range sizes {
		span := Span{Offset: at, Size: size}
		if n := len(sums) / len(sizes); n > 0 {
			span.Checksum = Checksum{o.Checksum.Algorithm, base64.StdEncoding.EncodeToString(sums[i*n:][:n])}
		}
		spans, at = append(spans, span), at+size
	}
	return spans
}

func (o *Object) partSizes() (sizes []int64) {
	sum := int64(0)
	for run := range strings.SplitSeq(string(o.Meta[partsName]), ",") {
		text, times, _ := strings.Cut(run, "x")
		size, err1 := strconv.ParseUint(text, 10, 40)
		n, err2 := strconv.Atoi(cmp.Or(times, "1"))
		if err1 != nil || err2 != nil || n < 1 || n > maxParts-len(sizes) {
			return nil
		}
		sizes, sum = append(sizes, slices.Repeat([]int64{int64(size)}, n)...), sum+int64(size)*int64(n)
	}
	if !o.stored || sum != o.Size {
		return nil
	}
	return sizes
}

func encodeSizes(sizes []int64) (text []byte) {
	for len(sizes) > 0 {
		n := 1
		for n < len(sizes) && sizes[n] == sizes[0] {
			n++
		}
		if text = fmt.Append(text, ",", sizes[0]); n > 1 {
			text = fmt.Append(text, "x", n)
		}
		sizes = sizes[n:]
	}
	return text[1:]
}
