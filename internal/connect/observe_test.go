package connect

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"rfs/transport"
)

// refusing is a transport whose peers refuse everybody.
type refusing struct{ transport.Transport }

func (refusing) Dial(context.Context, transport.Addr) (transport.Conn, error) {
	return nil, fmt.Errorf("%w: another key", transport.ErrRefused)
}

// A refused client waits for its new key if it has a session. Without a session it gets the error at once.
func TestRefusalMayPass(t *testing.T) {
	session := false
	tr := &observedTransport{refusing{}, func(error) bool { return session }}
	if _, err := tr.Dial(t.Context(), transport.Addr{}); !errors.Is(err, transport.ErrRefused) {
		t.Errorf("before a session: %v", err)
	}
	session = true
	if _, err := tr.Dial(t.Context(), transport.Addr{}); errors.Is(err, transport.ErrRefused) || !errors.Is(err, transport.ErrBroken) {
		t.Errorf("in a session: %v", err)
	}
	if _, err := observed(refusing{}).Dial(t.Context(), transport.Addr{}); !errors.Is(err, transport.ErrRefused) {
		t.Errorf("of a daemon: %v", err)
	}
}
