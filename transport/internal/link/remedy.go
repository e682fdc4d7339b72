package link

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"syscall"
)

// dialError adds the likely cause and its remedy to an error of a dial.
func dialError(err error) error {
	var name *net.DNSError
	var timeout net.Error
	remedy := "is rfsd running there?"
	switch {
	case errors.As(err, &name) && name.IsNotFound:
		remedy = "is the name right?"
	case errors.As(err, &name):
		remedy = "does this machine's name server answer?"
	case errors.Is(err, syscall.ENOENT):
		remedy = "no rfsd on this host serves that socket"
	case errors.Is(err, context.DeadlineExceeded), errors.As(err, &timeout) && timeout.Timeout(),
		errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		remedy = "is the address right, the machine up, and no firewall between?"
	}
	return fmt.Errorf("%w (%s)", err, remedy)
}

// tlsError adds to a TLS error which certificate is wrong and what to do about it.
func tlsError(err error) error {
	var (
		invalid x509.CertificateInvalidError
		host    x509.HostnameError
		unknown x509.UnknownAuthorityError
		plain   tls.RecordHeaderError
		remote  *net.OpError
	)
	remedy := ""
	switch {
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		remedy = "the peer's certificate has expired, or a clock is wrong: give the peer a new transport.tls_cert"
	case errors.As(err, &host):
		remedy = "the peer's certificate is not for the name by which it is dialled"
	case errors.As(err, &unknown):
		remedy = "the peer's certificate is not signed by transport.tls_ca"
	case errors.As(err, &plain):
		remedy = "the peer does not have TLS: set transport.tls_cert, tls_key and tls_ca there, or leave them out here"
	case errors.As(err, &remote) && remote.Op == "remote error":
		remedy = "the peer refuses this process's certificate: look at its dates and signer (transport.tls_cert)"
	}
	if remedy == "" {
		return fmt.Errorf("TLS: %w", err)
	}
	return fmt.Errorf("TLS: %w (%s)", err, remedy)
}
