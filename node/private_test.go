package node

import (
	"context"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"rfs/internal/config"
	"rfs/internal/vfs"
)

// meta.dir holds the names in private directories, so no other user may open it, whether rfsd or the admin made it.
func TestOnlyTheDaemonReadsMetadata(t *testing.T) {
	mode := func(dir string) fs.FileMode {
		info, err := os.Stat(dir)
		if err != nil {
			t.Fatal(err)
		}
		return info.Mode().Perm()
	}
	made := filepath.Join(t.TempDir(), "made")
	if err := vfs.OS.Mkdir(made); err != nil || mode(made) != 0o700 {
		t.Errorf("a new directory has mode %v, %v", mode(made), err)
	}
	found := filepath.Join(t.TempDir(), "found")
	if err := os.Mkdir(found, 0o755); err != nil {
		t.Fatal(err)
	}
	cfg := config.Daemon{Node: config.Node{Roles: []string{config.RoleMeta}}, Meta: config.Meta{Dir: found}}
	MakePrivate(cfg, slog.New(slog.DiscardHandler))
	if mode(found) != 0o700 {
		t.Errorf("a directory that was there has mode %v", mode(found))
	}
}

// Profiles are for this host; metrics and health are for all.
func TestProfilesStayOnTheHost(t *testing.T) {
	l, web, err := listenHTTP("127.0.0.1:0", routes(func(http.ResponseWriter, *http.Request) {}))
	if err != nil {
		t.Fatal(err)
	}
	_ = l.Close()
	for _, tt := range []struct {
		from, path string
		want       int
	}{
		{"127.0.0.1:1", "/debug/pprof/cmdline", http.StatusOK},
		{"[::1]:1", "/debug/pprof/", http.StatusOK},
		{"10.0.0.5:1", "/debug/pprof/cmdline", http.StatusOK}, // by the host's own address
		{"10.0.0.6:1", "/debug/pprof/cmdline", http.StatusForbidden},
		{"[::ffff:10.0.0.6]:1", "/debug/pprof/heap", http.StatusForbidden},
		{"10.0.0.6:1", "/metrics", http.StatusOK},
		{"10.0.0.6:1", "/healthz", http.StatusOK},
	} {
		r := httptest.NewRequest(http.MethodGet, tt.path, nil)
		r.RemoteAddr = tt.from
		r = r.WithContext(context.WithValue(r.Context(), http.LocalAddrContextKey, &net.TCPAddr{IP: net.IPv4(10, 0, 0, 5), Port: 7441}))
		w := httptest.NewRecorder()
		web.Handler.ServeHTTP(w, r)
		if w.Code != tt.want {
			t.Errorf("%s asks for %s: %d, want %d", tt.from, tt.path, w.Code, tt.want)
		}
	}
}
