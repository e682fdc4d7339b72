package config

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"rfs/internal/base/textfile"
)

// CheckDaemon reads the configuration, and returns all errors in it and in the files that it names: the cluster key
// and the certificates.
func CheckDaemon(path string) (Daemon, error) {
	c, err := LoadDaemon(path)
	if errors.Is(err, ErrUnread) {
		return c, err
	}
	host, _, _ := net.SplitHostPort(c.Node.Advertise)
	return c, errors.Join(err, inFile(path, CheckFiles(c.Cluster.KeyFile, c.Transport, host)))
}

// CheckFiles checks the files that a configuration names, and returns all errors. host is the name by which peers dial
// this process, or "" if it accepts no connections.
func CheckFiles(keyFile string, t Transport, host string) error {
	read := ReadKey
	if host != "" {
		read = ReadMemberKey
	}
	_, err := read(keyFile)
	return errors.Join(err, t.CheckTLS(host, time.Now()))
}

// LoadTLS returns a configuration for both ends of mutual TLS, or nil if TLS is off.
func (t Transport) LoadTLS() (*tls.Config, error) {
	if t.TLSCert == "" {
		return nil, nil
	}
	cert, err := t.keyPair()
	if err != nil {
		return nil, fmt.Errorf("transport.tls_cert %s, tls_key %s: %w", t.TLSCert, t.TLSKey, err)
	}
	pool, err := t.authorities()
	if err != nil {
		return nil, err
	}
	return &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: pool, ClientCAs: pool,
		ClientAuth: tls.RequireAndVerifyClientCert, MinVersion: tls.VersionTLS13}, nil
}

func (t Transport) keyPair() (tls.Certificate, error) {
	cert, err := textfile.Read(t.TLSCert, maxPEM)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := textfile.Read(t.TLSKey, maxPEM)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}

// CheckKeyMode returns an error if the certificate's key is accessible to all users. This error does not prevent a
// daemon from starting.
func (t Transport) CheckKeyMode() error {
	if info, err := os.Stat(t.TLSKey); err == nil && info.Mode().Perm()&0o007 != 0 {
		return fmt.Errorf("transport.tls_key %s has mode %04o, so that every user may use it: chmod 600 %s", t.TLSKey, info.Mode().Perm(), t.TLSKey)
	}
	return nil
}

func (t Transport) authorities() (*x509.CertPool, error) {
	text, err := textfile.Read(t.TLSCA, maxPEM)
	if err != nil {
		return nil, fmt.Errorf("transport.tls_ca: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("transport.tls_ca %s has no PEM certificate", t.TLSCA)
	}
	return pool, nil
}

// CheckTLS checks the certificates and returns all errors. host is as in CheckFiles.
func (t Transport) CheckTLS(host string, now time.Time) error {
	if t.TLSCert == "" || t.TLSKey == "" || t.TLSCA == "" { // Validate reports an incomplete set
		return nil
	}
	var errs []error
	text, err := textfile.Read(t.TLSCert, maxPEM)
	if err != nil {
		errs = append(errs, fmt.Errorf("transport.tls_cert: %w", err))
	}
	key, kerr := textfile.Read(t.TLSKey, maxPEM)
	if kerr != nil {
		errs = append(errs, fmt.Errorf("transport.tls_key: %w", kerr))
	}
	roots, rerr := t.authorities()
	errs = append(errs, rerr)
	if err != nil {
		return errors.Join(errs...)
	}
	if kerr == nil {
		if _, err := tls.X509KeyPair(text, key); err != nil {
			errs = append(errs, fmt.Errorf("transport.tls_cert %s, tls_key %s: %w: is it the key of that certificate?", t.TLSCert, t.TLSKey, err))
		}
	}
	leaf, intermediates := chain(text)
	if leaf == nil {
		return errors.Join(append(errs, fmt.Errorf("transport.tls_cert %s has no PEM certificate", t.TLSCert))...)
	}
	if leaf.NotAfter.Before(now) {
		errs = append(errs, fmt.Errorf("transport.tls_cert %s expired on %s: replace the file with a new certificate", t.TLSCert, leaf.NotAfter.Format(time.DateOnly)))
	} else if leaf.NotBefore.After(now) {
		errs = append(errs, fmt.Errorf("transport.tls_cert %s is not valid before %s: is this machine's clock right?", t.TLSCert, leaf.NotBefore.Format(time.DateTime)))
	} else if rerr == nil {
		for use, as := range map[x509.ExtKeyUsage]string{x509.ExtKeyUsageClientAuth: "client", x509.ExtKeyUsageServerAuth: "server"} {
			if as == "server" && host == "" {
				continue
			}
			if _, err := leaf.Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{use}}); err != nil {
				errs = append(errs, fmt.Errorf("transport.tls_cert %s as a %s's, with tls_ca %s: %w", t.TLSCert, as, t.TLSCA, err))
			}
		}
	}
	if host != "" {
		if err := leaf.VerifyHostname(host); err != nil {
			errs = append(errs, fmt.Errorf("transport.tls_cert %s does not match node.advertise: %w", t.TLSCert, err))
		}
	}
	return errors.Join(errs...)
}

// chain returns the first certificate of a PEM file, and the later ones as its intermediates.
func chain(text []byte) (leaf *x509.Certificate, intermediates *x509.CertPool) {
	intermediates = x509.NewCertPool()
	for block, rest := pem.Decode(bytes.TrimSpace(text)); block != nil; block, rest = pem.Decode(bytes.TrimSpace(rest)) {
		c, err := x509.ParseCertificate(block.Bytes)
		switch {
		case err != nil || block.Type != "CERTIFICATE":
		case leaf == nil:
			leaf = c
		default:
			intermediates.AddCert(c)
		}
	}
	return leaf, intermediates
}
