package objects

import (
	"bytes"
	"crypto/md5"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"rfs/raftmeta/attr"
)

// More bodies than a server has lanes are hashed at once, in pieces of any length. Every third is given up, and leaves
// nothing in its lane.
func TestMD5sInLanes(t *testing.T) {
	var m md5s
	var all sync.WaitGroup
	p := make([]byte, 2*longBody)
	rand.NewChaCha8([32]byte{}).Read(p)
	for i := range 40 {
		all.Go(func() {
			for round := range 3 {
				body := p[i*1001+round:]
				h, done := m.get(int64(len(body)))
				for piece := range slices.Chunk(body, 1+(i+1)*7001) {
					if h.Write(piece); round == i%3 {
						break
					}
				}
				if want := md5.Sum(body); round != i%3 && !bytes.Equal(h.Sum(nil), want[:]) {
					t.Errorf("body %d has a wrong MD5 in round %d", i, round)
				}
				done()
			}
		})
	}
	all.Wait()
}

// A key that is accepted is a clean path below its bucket.
func FuzzKeys(f *testing.F) {
	for _, key := range []string{"a/b", "a/", "../a", "a//b", "/a", "a/./b", "a\x00", "a/" + uploadPrefix + "1/00001", ""} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		file := "/bucket/" + strings.TrimSuffix(key, "/")
		if isPath(key) && (path.Clean(file) != file || strings.Contains(file, "/"+uploadPrefix) || strings.ContainsRune(key, 0)) {
			t.Errorf("%q is accepted", key)
		}
	})
}

// Whatever a user writes into the extended attributes, the ETag fits a header, and the parts cover the object exactly.
func FuzzXattrs(f *testing.F) {
	f.Add(emptyMD5+"-3 CRC32:AAAAAA==-3 upload:x", "5x2,1", []byte("111122223333"), int64(11))
	f.Add("-", "1x10001", []byte{1}, int64(10001))
	f.Add("\"\r\n", "-1,12", []byte{}, int64(11))
	f.Fuzz(func(t *testing.T, etag, parts string, sums []byte, size int64) {
		a := &attr.Attr{Inode: 7, Mode: attr.TypeFile, Size: size, Content: 2}
		o := objectOf("k", a, attr.Xattrs{etagName: []byte(etag + attr.Stamp(a.Inode, a.Content)), partsName: []byte(parts), sumsName: sums})
		if o.ETag == "" || strings.Trim(o.ETag, "0123456789abcdef-") != "" {
			t.Errorf("the ETag is %q", o.ETag)
		}
		spans, end := o.Spans(), int64(0)
		for _, span := range spans {
			if span.Offset != end || span.Size < 0 {
				t.Errorf("after %d bytes comes %+v", end, span)
			}
			end += span.Size
		}
		if spans != nil && end != size || len(spans) > maxParts {
			t.Errorf("%d parts have %d of %d bytes", len(spans), end, size)
		}
	})
}
