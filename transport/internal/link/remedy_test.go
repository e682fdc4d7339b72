package link

import (
	"crypto/tls"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"rfs/transport"
)

// The error of a dial names the likely cause.
func TestDialErrorsNameTheCause(t *testing.T) {
	cert, pool := testCertificate(t)
	mutual := func(later time.Duration) func(*Config) {
		return func(c *Config) {
			c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
				Time: func() time.Time { return time.Now().Add(later) }}
		}
	}
	at := func(change ...func(*Config)) transport.Addr {
		l, addr := listen(t, "tcp")
		serve(t, newTransport(t, change...), l, carrierHandler)
		return addr
	}
	closed, gone := listen(t, "tcp")
	_ = closed.Close()
	const expired = 2 * time.Hour // later than the certificate is valid
	for _, tt := range []struct {
		addr transport.Addr
		with func(*Config)
		says string
	}{
		{gone, mutual(0), "is rfsd running there?"},
		{transport.Addr{Network: "unix", Address: filepath.Join(t.TempDir(), "s")}, mutual(0), "no rfsd on this host serves that socket"},
		{at(mutual(0)), mutual(expired), "the peer's certificate has expired"},
		{at(mutual(expired)), mutual(0), "the peer refuses this process's certificate"},
		{at(), mutual(0), "the peer does not have TLS"},
		{at(mutual(0)), func(*Config) {}, "this server requires TLS"},
	} {
		if _, err := newTransport(t, tt.with).Dial(t.Context(), tt.addr); err == nil || !strings.Contains(err.Error(), tt.says) {
			t.Errorf("%v; want %q", err, tt.says)
		}
	}
}
