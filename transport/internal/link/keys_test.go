package link

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"rfs"
	"rfs/transport"
	"rfs/transport/wire"
)

func secret(fill byte, role rfs.KeyRole) Key {
	return Key{Secret: bytes.Repeat([]byte{fill}, 32), Role: role}
}

func withKeys(keys ...Key) func(*Config) { return func(c *Config) { c.Key, c.Keys = nil, keys } }

func roleHandler(_ context.Context, r transport.Request) {
	_ = r.Reply(wire.StatusOK, []byte(r.Peer().Role), nil, 0)
}

func askRole(t *testing.T, c transport.Conn) string {
	t.Helper()
	r, err := c.Call(t.Context(), wire.OpTest, nil, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	return string(r.Header)
}

// The cluster key changes while clients are connected. All go on, whichever end has the new key first.
func TestKeyIsChanged(t *testing.T) {
	one, two := secret(1, rfs.KeyMember), secret(2, rfs.KeyMember)
	short := func(c *Config) { c.Keepalive = 10 * time.Millisecond }
	srv, cl := newTransport(t, withKeys(one), short), newTransport(t, withKeys(one), short)
	l, addr := listen(t, "tcp")
	serve(t, srv, l, roleHandler)
	c := dial(t, cl, addr)
	step := func(tr *Transport, keys ...Key) {
		t.Helper()
		if err := tr.SetKeys(keys); err != nil {
			t.Fatal(err)
		}
		askRole(t, c)
		askRole(t, dial(t, cl, addr)) // a new one too
	}
	step(srv, two, one)
	step(cl, two, one)
	first := c.links[0].Load()
	step(srv, two) // a client with the old key connects again
	<-first.gone
	askRole(t, c)
	step(cl, two)
	if _, err := newTransport(t, withKeys(one)).Dial(t.Context(), addr); !errors.Is(err, transport.ErrRefused) || !strings.Contains(err.Error(), "none of this server's cluster keys") {
		t.Errorf("with a key that is no longer valid: %v", err)
	}
	if srv.SetKeys(nil) == nil || srv.SetKeys([]Key{{Secret: []byte("short")}}) == nil {
		t.Error("a transport was left without a key")
	}
}

// beforeWrite is a connection that calls a function before each write.
type beforeWrite struct {
	net.Conn
	do func()
}

func (c beforeWrite) Write(p []byte) (int, error) { c.do(); return c.Conn.Write(p) }

// A refusal of keys that the client has replaced since its HELLO is not final.
func TestKeyIsChangedDuringTheSetUp(t *testing.T) {
	one, two := secret(1, rfs.KeyMember), secret(2, rfs.KeyMember)
	l, addr := listen(t, "tcp")
	serve(t, newTransport(t, withKeys(two)), l, roleHandler)
	var cl *Transport
	change := sync.OnceFunc(func() { _ = cl.SetKeys([]Key{two}) })
	cl = newTransport(t, withKeys(one), func(c *Config) {
		c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			nc, err := new(net.Dialer).DialContext(ctx, network, address)
			return beforeWrite{nc, change}, err
		}
	})
	askRole(t, dial(t, cl, addr))
}

// A peer with a client's key is not accepted as a member, nor as a server by members.
func TestRoleOfAKey(t *testing.T) {
	member, client := secret(1, rfs.KeyMember), secret(2, rfs.KeyClient)
	l, addr := listen(t, "tcp")
	serve(t, newTransport(t, withKeys(member, client)), l, roleHandler)
	for _, tt := range []struct {
		keys []Key
		want rfs.KeyRole
	}{{[]Key{member}, rfs.KeyMember}, {[]Key{member, client}, rfs.KeyMember}, {[]Key{client}, rfs.KeyClient}} {
		if role := askRole(t, dial(t, newTransport(t, withKeys(tt.keys...)), addr)); role != string(tt.want) {
			t.Errorf("role %q, want %q", role, tt.want)
		}
	}
	false1, at := listen(t, "tcp")
	serve(t, newTransport(t, withKeys(client)), false1, roleHandler)
	if _, err := newTransport(t, withKeys(member, client)).Dial(t.Context(), at); !errors.Is(err, transport.ErrRefused) {
		t.Errorf("a member took a process with a client's key for a server: %v", err)
	}
}

// releasedProof computes a proof as release 0.1 does, which has one key.
func releasedProof(who string, key Key, hello, ack []byte) []byte {
	m := hmac.New(sha256.New, key.Secret)
	m.Write([]byte("rfs " + who + "\x00"))
	m.Write(hello)
	m.Write(ack)
	return m.Sum(nil)
}

// A server accepts a client of release 0.1 while the client's one key is valid.
func TestReleasedClient(t *testing.T) {
	old, now := secret(1, rfs.KeyMember), secret(2, rfs.KeyMember)
	srv := newTransport(t, withKeys(now, old, secret(3, rfs.KeyClient)))
	l, addr := listen(t, "tcp")
	serve(t, srv, l, roleHandler)
	nc, err := net.Dial("tcp", addr.Address)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	hello := wire.Hello{Major: wire.Major, Features: wire.FeatureQPair, Cluster: testCluster, Nonce: rfs.NewUUID(), Name: "released"}
	_, _ = rand.Read(hello.Challenge[:])
	body := hello.Append(nil)
	if err := srv.writeFrame(nc, wire.TypeHello, body); err != nil {
		t.Fatal(err)
	}
	var ack wire.Ack
	if err := srv.expect(nc, wire.TypeAck, ack.Parse); err != nil {
		t.Fatal(err)
	}
	unproven := ack
	unproven.Proof = [wire.ProofSize]byte{}
	said := unproven.Append(nil)
	if ack.Features != 0 || !hmac.Equal(ack.Proof[:], releasedProof("server", old, body, said)) {
		t.Fatalf("features %x, or the proof is not by the old key", ack.Features)
	}
	if err := srv.writeFrame(nc, wire.TypeReady, releasedProof("client", old, body, said)); err != nil {
		t.Fatal(err)
	}
	if err := srv.expect(nc, wire.TypeCredit, new(wire.Grant).Parse); err != nil {
		t.Fatal(err)
	}
}

// A client with newer keys accepts a server of release 0.1 if it has the server's key too.
func TestReleasedServer(t *testing.T) {
	old, now := secret(1, rfs.KeyMember), secret(2, rfs.KeyMember)
	tr := newTransport(t, withKeys(now, old))
	near, far := net.Pipe()
	defer far.Close()
	type result struct {
		key wire.KeyID
		err error
	}
	done := make(chan result, 1)
	go func() {
		defer near.Close()
		_, key, err := tr.handshakeClient(near, rfs.NewUUID(), 0, 0)
		done <- result{key, err}
	}()
	_, hello, err := tr.readFrame(far)
	if err != nil {
		t.Fatal(err)
	}
	ack := wire.Ack{Major: wire.Major, Cluster: testCluster, Nonce: rfs.NewUUID()}
	unproved := ack.Append(nil)
	copy(ack.Proof[:], releasedProof("server", old, hello, unproved))
	if err := tr.writeFrame(far, wire.TypeAck, ack.Append(nil)); err != nil {
		t.Fatal(err)
	}
	_, proof, err := tr.readFrame(far)
	if err != nil || !hmac.Equal(proof, releasedProof("client", old, hello, unproved)) {
		t.Errorf("the client's proof is not by the old key: %v", err)
	}
	if r := <-done; r.err != nil || r.key != (*tr.keys.Load())[1].id {
		t.Errorf("%+v", r)
	}
}

// An attacker between two ends of TLS, with a certificate that both accept, cannot relay their proofs.
func TestProofIsBoundToItsConnection(t *testing.T) {
	cert, pool := testCertificate(t)
	conf := &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert}
	mutual := func(c *Config) { c.TLS = conf }
	l, addr := listen(t, "tcp")
	serve(t, newTransport(t, mutual), l, roleHandler)
	plain, plainAddr := listen(t, "tcp")
	serve(t, newTransport(t), plain, roleHandler)
	dial(t, newTransport(t, mutual), addr)

	toTLS := func() (net.Conn, error) { return tls.Dial("tcp", addr.Address, conf) }
	toPlain := func() (net.Conn, error) { return net.Dial("tcp", plainAddr.Address) }
	for name, onward := range map[string]func() (net.Conn, error){"with TLS on both sides": toTLS, "with TLS on one side": toPlain} {
		between, at := listen(t, "tcp")
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			nc, err := between.Accept()
			if err != nil {
				return
			}
			from := tls.Server(nc, conf)
			defer from.Close()
			to, err := onward()
			if err != nil {
				return
			}
			defer to.Close()
			go func() { _, _ = io.Copy(to, from) }()
			_, _ = io.Copy(from, to)
		}()
		_, err := newTransport(t, mutual).Dial(t.Context(), at)
		if !errors.Is(err, transport.ErrRefused) {
			t.Errorf("%s: %v", name, err)
		}
		_ = between.Close()
		<-ended
	}
}

// TLS is switched on while clients are connected: first optional, then required.
func TestTLSIsSwitchedOn(t *testing.T) {
	cert, pool := testCertificate(t)
	conf := &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert}
	short := func(c *Config) { c.Keepalive, c.Streams = 10*time.Millisecond, 1 }
	srv, cl := newTransport(t, short), newTransport(t, short)
	l, addr := listen(t, "tcp")
	serve(t, srv, l, roleHandler)
	c := dial(t, cl, addr)
	plain := c.links[0].Load()
	if err := srv.SetTLS(conf, false); err == nil {
		t.Error("TLS was switched on for one of two that are connected")
	}
	encrypted := func(c *Conn) bool {
		_, is := c.links[0].Load().nc.(*tls.Conn)
		return is
	}
	for _, step := range []struct {
		tr   *Transport
		want bool // new connections are encrypted
	}{{cl, false}, {srv, true}} { // the client has it first, and then both
		if err := step.tr.SetTLS(conf, true); err != nil {
			t.Fatal(err)
		}
		again := dial(t, cl, addr)
		if askRole(t, again); encrypted(again) != step.want {
			t.Errorf("encrypted: %v, want %v", !step.want, step.want)
		}
		askRole(t, dial(t, newTransport(t), addr)) // a client that does not use TLS yet
	}
	if c.links[0].Load() != plain {
		t.Error("a connection was ended too soon")
	}
	for _, tr := range []*Transport{cl, srv} {
		if err := tr.SetTLS(conf, false); err != nil {
			t.Fatal(err)
		}
	}
	<-plain.gone
	if askRole(t, c); !encrypted(c) {
		t.Error("the first connection goes on without TLS")
	}
	if _, err := newTransport(t).Dial(t.Context(), addr); !errors.Is(err, transport.ErrRefused) {
		t.Errorf("without TLS: %v", err)
	}
}

// A client whose key is refused gets the chance to read a newer one, and goes on with that.
func TestARefusedClientReadsItsKeys(t *testing.T) {
	one, two := secret(1, rfs.KeyMember), secret(2, rfs.KeyClient)
	var cl *Transport
	cl = newTransport(t, withKeys(one), func(c *Config) { c.OnFailedSetUp = func() { _ = cl.SetKeys([]Key{two}) } })
	l, addr := listen(t, "tcp")
	serve(t, newTransport(t, withKeys(two)), l, roleHandler)
	if role := askRole(t, dial(t, cl, addr)); role != string(rfs.KeyClient) {
		t.Errorf("the client has the role %q", role)
	}
}
