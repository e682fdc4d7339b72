package connect

import (
	"bytes"
	"context"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/config"
)

// A key file that changes while the process starts, after it was read, is read again.
func TestKeysChangeDuringTheStart(t *testing.T) {
	path := filepath.Join(t.TempDir(), "key")
	id := config.NewIdentity()
	if err := id.Write(path); err != nil {
		t.Fatal(err)
	}
	cfg := config.DefaultClient().Transport
	cfg.Mode = config.ModeTCP
	files := NewKeyFiles(config.ReadKey, path, cfg)
	n, err := OpenNetwork(cfg, id, "test", slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	n.keyFiles.Store(files)
	if id, _, err = id.Add(rfs.KeyMember, time.Now()); err == nil {
		err = id.Replace(path)
	}
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		var logged bytes.Buffer
		ctx, stop := context.WithTimeout(t.Context(), 3*checkKeysEvery)
		defer stop()
		n.watchKeys(ctx, slog.New(slog.NewTextHandler(&logged, nil)))
		if strings.Count(logged.String(), "read again") != 1 {
			t.Errorf("log: %q", logged.String())
		}
	})
}
