package roce

import (
	"encoding/binary"
	"hash/crc32"
	"unsafe"
)

// update adds p to a CRC, like crc32.Update with the IEEE table. The standard library folds 64 bytes at a time and
// stalls on the multiplier's latency. update runs four such chains in parallel, and takes a third of the time for a
// packet's payload.
func update(crc uint32, p []byte) uint32 {
	if n := len(p) &^ 255; wide && n > 0 {
		crc, p = ^fold(^crc, p[:n], nil), p[n:]
	}
	return rest(crc, p)
}

// updateCopy is like update, and also copies p into to in the same pass.
func updateCopy(crc uint32, to, p []byte) uint32 {
	to = to[:len(p)]
	if n := len(p) &^ 255; wide && n > 0 {
		crc, p, to = ^fold(^crc, p[:n], unsafe.SliceData(to)), p[n:], to[n:]
	}
	copy(to, p)
	return rest(crc, p)
}

func rest(crc uint32, p []byte) uint32 {
	if len(p) == 0 {
		return crc
	}
	return crc32.Update(crc, crc32.IEEETable, p)
}

// tables[i][b] is the CRC of the byte b followed by i zero bytes ("slicing by 4", Kounavis and Berry, 2005).
var tables = func() (t [4][256]uint32) {
	t[0] = *crc32.IEEETable
	for i := 1; i < len(t); i++ {
		for b := range t[i] {
			c := t[i-1][b]
			t[i][b] = t[0][byte(c)] ^ c>>8
		}
	}
	return t
}()

// updateHead adds a packet's header to a CRC. The fifth byte counts as all ones, because switches may change it. For
// so few bytes, a table lookup is faster than the dispatch in crc32.Update.
func updateHead(crc uint32, head []byte) uint32 {
	crc = ^crc
	for i := 0; i+4 <= len(head); i += 4 {
		w := binary.LittleEndian.Uint32(head[i:])
		if i == 4 {
			w |= 0xff
		}
		crc ^= w
		crc = tables[3][byte(crc)] ^ tables[2][byte(crc>>8)] ^ tables[1][byte(crc>>16)] ^ tables[0][crc>>24]
	}
	return ^crc
}
