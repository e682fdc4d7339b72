package link

import (
	"crypto/tls"
	"errors"
	"net"
	"testing"

	"rfs"
	"rfs/transport"
)

func derive(t *testing.T, label string, change ...func(*Config)) *Transport {
	t.Helper()
	tr, err := newTransport(t, change...).Derive(label)
	if err != nil {
		t.Fatal(err)
	}
	return tr
}

// Derived transports meet only with the same label and a common key, and never meet the transports that they come
// from.
func TestDerive(t *testing.T) {
	member, client, scheduler := secret(1, rfs.KeyMember), secret(2, rfs.KeyClient), secret(3, rfs.KeyScheduler)
	all := withKeys(member, client, scheduler)
	l, peer := listen(t, "tcp")
	serve(t, derive(t, "a", all), l, roleHandler)
	l, server := listen(t, "tcp")
	serve(t, newTransport(t, all), l, roleHandler)
	askRole(t, dial(t, derive(t, "a", withKeys(client)), peer))
	for name, c := range map[string]struct {
		from *Transport
		to   transport.Addr
	}{
		"another label":     {derive(t, "b", all), peer},
		"a scheduler's key": {derive(t, "a", withKeys(secret(3, rfs.KeyClient))), peer},
		"the cluster's key": {newTransport(t, all), peer},
		"to a server":       {derive(t, "a", all), server},
	} {
		if _, err := c.from.Dial(t.Context(), c.to); !errors.Is(err, transport.ErrRefused) {
			t.Errorf("%s: %v, want a refusal", name, err)
		}
	}
	if _, err := newTransport(t, withKeys(scheduler)).Derive("a"); err == nil {
		t.Error("a transport is derived from a scheduler's key")
	}
}

// The certificate names 127.0.0.1, and need not name the peer. It must be of the authority.
func TestDeriveUnderTLS(t *testing.T) {
	cert, pool := testCertificate(t)
	_, others := testCertificate(t)
	conf := &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert}
	secured := func(c *Config) { c.TLS = conf.Clone() }
	l, err := net.Listen("tcp", "127.0.0.2:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := transport.Addr{Network: "tcp", Address: l.Addr().String()}
	serve(t, derive(t, "a", secured), l, roleHandler)
	c := dial(t, derive(t, "a", secured), addr)
	if _, encrypted := c.links[0].Load().nc.(*tls.Conn); !encrypted {
		t.Error("the link is not encrypted")
	}
	if _, err := derive(t, "a", secured, func(c *Config) { c.TLS.RootCAs = others }).Dial(t.Context(), addr); err == nil {
		t.Error("the certificate of another authority is accepted")
	}
}
