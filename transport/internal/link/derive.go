package link

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"

	"rfs"
)

// Derive returns a transport like t, with keys derived from t's cluster keys and the label. It connects only to
// transports derived with the same label. Schedulers' keys are left out.
//
// Servers do not accept derived keys. So it is safe to dial an address supplied by a user, who could otherwise relay
// the handshake to a server and take over the stream. The label identifies the peer, so certificates need not name the
// host. The transport has one link per rail, and does not follow later changes of t's keys.
func (t *Transport) Derive(label string) (*Transport, error) {
	return t.DeriveOver(label, t.cfg.Fabric)
}

// DeriveOver is Derive with another Fabric, which may be nil.
func (t *Transport) DeriveOver(label string, fabric Fabric) (*Transport, error) {
	cfg, sec := t.cfg, t.security.Load()
	cfg.Key, cfg.Keys, cfg.OnFailedSetUp, cfg.Streams, cfg.Fabric = nil, nil, nil, 1, fabric
	for _, secret := range t.keys.Load().peerSecrets() {
		m := hmac.New(sha256.New, secret)
		m.Write([]byte("rfs derived key\x00" + label))
		cfg.Keys = append(cfg.Keys, Key{Secret: m.Sum(nil), Role: rfs.KeyClient})
	}
	if len(cfg.Keys) == 0 {
		return nil, errors.New("tcp: links between clients need a cluster key")
	}
	if cfg.Fabric != nil {
		cfg.Streams = min(cfg.Fabric.Rails(), maxStreams)
	}
	if cfg.TLS, cfg.TLSOptional = sec.conf, sec.optional; sec.conf != nil {
		cfg.TLS = anyHost(sec.conf)
	}
	return New(cfg)
}

// anyHost returns a copy of conf that accepts any certificate signed by its authorities, regardless of host name and
// key usage.
func anyHost(conf *tls.Config) *tls.Config {
	conf = conf.Clone()
	conf.InsecureSkipVerify = true // VerifyConnection checks the chain
	conf.VerifyConnection = func(s tls.ConnectionState) error {
		if len(s.PeerCertificates) == 0 {
			return errors.New("the peer has no certificate")
		}
		o := x509.VerifyOptions{Roots: conf.RootCAs, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
		for _, c := range s.PeerCertificates[1:] {
			o.Intermediates.AddCert(c)
		}
		_, err := s.PeerCertificates[0].Verify(o)
		return err
	}
	return conf
}
