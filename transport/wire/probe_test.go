package wire

import (
	"encoding/hex"
	"errors"
	"testing"
)

func TestProbeReply(t *testing.T) {
	want := ProbeReply{Bytes: 1 << 25, Write: 2, Read: 3}
	b := AppendProbeReply(nil, want)
	if s := hex.EncodeToString(b); s != "000000020000000002000000000000000300000000000000" {
		t.Errorf("encoded as %s", s)
	}
	if got, err := DecodeProbeReply(b); got != want || err != nil {
		t.Errorf("%+v, %v", got, err)
	}
	if _, err := DecodeProbeReply(b[:23]); !errors.Is(err, ErrHeader) {
		t.Errorf("a short reply: %v", err)
	}
}
