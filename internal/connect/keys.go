package connect

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/config"
	"rfs/transport/tcp"
)

// checkKeysEvery is the interval at which a process checks whether its key file or certificates have changed. It also
// checks when a peer refuses it.
const checkKeysEvery = 10 * time.Second

// KeyFiles names the key file and the certificates with which a process authenticates.
type KeyFiles struct {
	read    func(keyFile string) (config.Identity, error)
	keyFile string
	tls     config.Transport
	seen    string // fingerprint of the files just before they were last read
}

// NewKeyFiles records the files' present fingerprint. Call it before you read the files, so that a later change is
// noticed.
func NewKeyFiles(read func(string) (config.Identity, error), keyFile string, tls config.Transport) *KeyFiles {
	s := &KeyFiles{read: read, keyFile: keyFile, tls: tls}
	s.seen = s.fingerprint()
	return s
}

// watchKeys starts to use new keys and certificates soon after their files have changed, until ctx ends. After an
// error, for example while a file is being copied, the old ones stay in use.
func (n *Network) watchKeys(ctx context.Context, log *slog.Logger) {
	logged := ""
	for pause.Until(ctx, checkKeysEvery, nil) {
		if err := n.refresh(log); err == nil {
			logged = ""
		} else if err.Error() != logged {
			logged = err.Error()
			log.Warn("could not read the changed cluster keys or certificates; the old ones stay in use", "err", err)
		}
	}
}

// refresh reads the files again if they have changed.
func (n *Network) refresh(log *slog.Logger) error {
	n.reloading.Lock()
	defer n.reloading.Unlock()
	s := n.keyFiles.Load()
	if s == nil {
		return nil
	}
	now := s.fingerprint()
	if now == s.seen {
		return nil
	}
	if err := n.reload(s); err != nil {
		return err
	}
	s.seen = now
	log.Info("cluster keys and certificates were read again", "file", s.keyFile)
	return nil
}

// fingerprint returns a text that differs after any of the files was changed or replaced.
func (s *KeyFiles) fingerprint() string {
	all := ""
	for _, path := range []string{s.keyFile, s.tls.TLSCert, s.tls.TLSKey, s.tls.TLSCA} {
		if info, err := os.Stat(path); err == nil {
			all += fmt.Sprintf("%v %d\n", info.ModTime().UnixNano(), info.Size())
		}
	}
	return all
}

// reload reads the files again. After an error the old keys and certificates stay valid.
func (n *Network) reload(s *KeyFiles) error {
	id, err := s.read(s.keyFile)
	conf, terr := s.tls.LoadTLS()
	if err = errors.Join(err, terr); err != nil {
		return err
	}
	if id.ID != n.cluster {
		return fmt.Errorf("%s is the key of cluster %v, but this process belongs to cluster %v: copy the file from a machine of that cluster", s.keyFile, id.ID, n.cluster)
	}
	if err := n.Transport.SetTLS(conf, s.tls.TLSOptional); err != nil {
		return err
	}
	return n.Transport.SetKeys(transportKeys(id))
}

func transportKeys(id config.Identity) (keys []tcp.Key) {
	for _, k := range id.Keys {
		keys = append(keys, tcp.Key{Secret: k.Secret, Role: k.Role, Node: k.Node})
	}
	return keys
}
