package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"strings"
	"time"

	"rfs/internal/connect"
	"rfs/internal/observe/metrics"
	"rfs/node/health"
	"rfs/raftmeta/session"
)

// startHTTP serves the status page, /metrics, /healthz and /debug/pprof.
func (d *Daemon) startHTTP() error {
	if d.cfg.HTTP.Listen == "" {
		return nil
	}
	meta, err := session.NewClient(session.Config{Cluster: d.identity.ID, Replicas: connect.ParseAddrs(d.cfg.Cluster.Meta), Transport: d.network.Transport, Arena: d.metaMem, Logger: d.log})
	if err != nil {
		return err
	}
	d.page = &statusPage{d: d, meta: meta}
	mux := routes(d.serveHealth)
	mux.Handle("GET /{$}", d.page)
	l, web, err := listenHTTP(d.cfg.HTTP.Listen, mux)
	if err != nil {
		return fmt.Errorf("http.listen %s: %w: choose another port, or \"\" for none", d.cfg.HTTP.Listen, err)
	}
	d.webAddr, d.web = l.Addr(), web
	d.wg.Go(func() {
		if err := d.web.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			d.fail(fmt.Errorf("http.listen %v: %w", l.Addr(), err))
		}
	})
	return nil
}

// ServeMetrics serves /metrics, /healthz and /debug/pprof for a client until stop is called. Its /healthz always
// answers "ok".
func ServeMetrics(listen string) (stop func(), err error) {
	l, web, err := listenHTTP(listen, routes(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") }))
	if err != nil {
		return nil, err
	}
	go func() { _ = web.Serve(l) }() // until Close
	return func() { _ = web.Close() }, nil
}

func listenHTTP(listen string, mux *http.ServeMux) (net.Listener, *http.Server, error) {
	l, err := net.Listen("tcp", listen)
	return l, &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}, err
}

// routes returns the HTTP endpoints that daemons and clients have in common.
func routes(health http.HandlerFunc) *http.ServeMux {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", metrics.Handler())
	mux.HandleFunc("GET /healthz", health)
	mux.HandleFunc("/debug/pprof/", onHost(pprof.Index))
	mux.HandleFunc("/debug/pprof/cmdline", onHost(pprof.Cmdline))
	mux.HandleFunc("/debug/pprof/profile", onHost(pprof.Profile))
	mux.HandleFunc("/debug/pprof/symbol", onHost(pprof.Symbol))
	mux.HandleFunc("/debug/pprof/trace", onHost(pprof.Trace))
	return mux
}

// onHost restricts h to requests from this host, because profiling is expensive and reveals what the process is doing.
func onHost(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		from, err := netip.ParseAddrPort(r.RemoteAddr)
		to, _ := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
		if err != nil || !from.Addr().Unmap().IsLoopback() && (to == nil || from.Addr().Unmap() != to.AddrPort().Addr().Unmap()) {
			http.Error(w, "profiles answer only requests from this host: log in to it, or forward the port with `ssh -L`", http.StatusForbidden)
			return
		}
		h(w, r)
	}
}

// healthReport is the response body of /healthz?format=json.
type healthReport struct {
	Node string `json:"node"`
	OK   bool   `json:"ok"` // no problem prevents this daemon from working
	// Problems lists this daemon's problems, and the cluster's problems that it knows of.
	Problems []health.Problem `json:"problems"`
}

// serveHealth answers "ok", or 503 with one line for each problem that prevents this daemon from working. The JSON
// form lists all problems that the daemon knows of. The only call that it makes is to the daemon's own replica.
func (d *Daemon) serveHealth(w http.ResponseWriter, r *http.Request) {
	rep := healthReport{Node: d.node.Name, Problems: d.Problems(r.Context())}
	wrong := d.stoppedBy(rep.Problems)
	rep.OK = len(wrong) == 0
	body, kind := []byte("ok\n"), "text/plain; charset=utf-8"
	if !rep.OK {
		body = []byte(strings.Join(wrong, "\n") + "\n")
	}
	if r.FormValue("format") == "json" || strings.Contains(r.Header.Get("Accept"), "application/json") {
		body, _ = json.MarshalIndent(rep, "", "  ") // its fields can always be marshalled
		body, kind = append(body, '\n'), "application/json"
	}
	w.Header().Set("Content-Type", kind)
	if !rep.OK {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	_, _ = w.Write(body)
}
