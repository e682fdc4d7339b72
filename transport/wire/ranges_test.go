package wire

import (
	"errors"
	"slices"
	"testing"
)

func appendRanges(c Common, reads []Read) []byte {
	c.Flags |= FlagRanges
	b := AppendRead(nil, &Read{Common: c})
	for i := range reads {
		b = AppendReadRange(b, &reads[i])
	}
	return b
}

func TestReadRanges(t *testing.T) {
	c := sampleCommon()
	most := slices.Repeat([]Read{{Common: c, Off: 8192, N: MaxRangeBytes / MaxRanges}}, MaxRanges)
	if got, n, err := DecodeReadRanges(appendRanges(c, most), nil); !slices.Equal(got, most) || n != MaxRangeBytes || err != nil {
		t.Errorf("%d ranges of %d bytes: %v", len(got), n, err)
	}
	for name, b := range map[string][]byte{
		"none":             appendRanges(c, nil),
		"too many":         appendRanges(c, slices.Repeat([]Read{{N: 4096}}, MaxRanges+1)),
		"too long":         appendRanges(c, []Read{{N: MaxRangeBytes}, {N: 4096}}),
		"empty":            appendRanges(c, []Read{{}}),
		"part of a block":  appendRanges(c, []Read{{Off: 1, N: 4096}}),
		"beyond the shard": appendRanges(c, []Read{{Off: MaxShardSize, N: 4096}}),
		"another flag":     appendRanges(Common{Flags: FlagPages}, most),
	} {
		if _, _, err := DecodeReadRanges(b, nil); !errors.Is(err, ErrHeader) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, _, err := DecodeRangeAnswer(AppendRangeAnswer(nil, RangeAnswer{Pushed: 4097}), 4096); !errors.Is(err, ErrHeader) {
		t.Errorf("an answer with more bytes than its range: %v", err)
	}
}
