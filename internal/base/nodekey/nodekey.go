// Package nodekey derives the client key of one node from a member key, its parent.
//
//	secret       HMAC-SHA256(parent, "rfs node key" | 0 | expiry 8, little-endian | name)
//	peer secret  HMAC-SHA256(cluster key, "rfs peer key" | 0)
//
// A node sends the name, the expiry and the parent's id in its HELLO, and the server derives the secret again. So
// servers store nothing for a valid key, and a node can change neither its name nor its expiry. A client key cannot be
// a parent, since each node that ever had it could then make keys under new names.
//
// Two nodes cannot check each other's secrets. For broadcasts they share peer secrets, which no server accepts.
package nodekey

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"rfs"
)

// ErrUnsure means that a server cannot judge a node key yet. The client dials again.
var ErrUnsure = errors.New("the server cannot check node keys until it hears from the metadata service")

// A Label tells a node key from the others of its parent. Other keys have the zero Label.
type Label struct {
	Name    string
	Expires int64 // seconds since 1970 by the cluster's time; 0: never
}

// Info is what a node has beside the secret of its key.
type Info struct {
	Label  Label
	Parent [8]byte  // rfs.KeyID of the parent
	Peers  [][]byte // peer secrets of the cluster's member and client keys
}

// Secret returns the secret of a node key.
func Secret(parent []byte, l Label) []byte {
	text := binary.LittleEndian.AppendUint64([]byte("rfs node key\x00"), uint64(l.Expires))
	return mac(parent, append(text, l.Name...))
}

// PeerSecret returns the secret that the holders of a cluster key share with the holders of node keys.
func PeerSecret(key []byte) []byte { return mac(key, []byte("rfs peer key\x00")) }

func mac(key, text []byte) []byte {
	m := hmac.New(sha256.New, key)
	m.Write(text)
	return m.Sum(nil)
}

const maxName = 64

// CheckName returns an error that wraps rfs.ErrInvalid unless a key may have the name. Names have no capitals, so that
// a revocation cannot miss a key by its case.
func CheckName(name string) error {
	const marks, allowed = "-_.", "-_.0123456789abcdefghijklmnopqrstuvwxyz"
	if name == "" || len(name) > maxName || strings.Trim(name, allowed) != "" || strings.Contains(marks, name[:1]) {
		return fmt.Errorf("key name %q: %w: want 1 to %d small letters and digits, or %q after the first",
			name, rfs.ErrInvalid, maxName, marks)
	}
	return nil
}
