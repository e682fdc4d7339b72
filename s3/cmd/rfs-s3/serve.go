package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/s3/internal/gateway"
)

// serveOptions has the flags of serve.
type serveOptions struct {
	gateway.Options
	listen, metrics   string
	cert              certificate
	stall, uploadTime time.Duration
	verbose           bool
}

func newServe(o *options) *cobra.Command {
	s := new(serveOptions)
	c := &cobra.Command{
		Use:   "serve",
		Short: "Run a gateway until SIGTERM or SIGINT",
		Long: `Run a gateway in the foreground. Each directory in --root is a bucket, and the space of job 4711 is the bucket job-4711.
A gateway keeps no state, so that any number of them can serve one cluster. ` + gateway.HealthPath + ` answers 200, or 503 while the gateway cannot reach the cluster.

SIGTERM and SIGINT give the requests under way 30 s to end. SIGHUP makes the gateway read its certificate again.`,
		Example: `  rfs-s3 serve
  rfs-s3 serve --listen :443 --tls-cert /etc/rfs/s3.crt --tls-key /etc/rfs/s3.key --domain s3.example.org --root /projects`,
		Args: cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			if err := s.check(); err != nil {
				return err
			}
			return s.run(c.Context(), o, c.OutOrStdout(), c.ErrOrStderr())
		},
	}
	f := c.Flags()
	f.StringVar(&s.listen, "listen", "127.0.0.1:7070", "serve at `HOST:PORT` (no host: all addresses; port 0: a free one)")
	f.StringVar(&s.Root, "root", "/", "the directories in `DIR` of the rfs file system are the buckets")
	f.StringVar(&s.Region, "region", "us-east-1", "the region `NAME` that clients must sign for")
	f.StringVar(&s.Domain, "domain", "", "also serve the virtual hosts BUCKET.`DOMAIN`")
	f.StringVar(&s.cert.file, "tls-cert", "", "serve HTTPS with the certificate in `FILE` (PEM)")
	f.StringVar(&s.cert.keyFile, "tls-key", "", "the key of that certificate is in `FILE`")
	f.IntVar(&s.Connections, "connections", 8192, "refuse more than `N` connections")
	f.IntVar(&s.Transfers, "transfers", 1024, "answer SlowDown beyond `N` uploads and downloads at a time; each takes 256 KiB")
	f.Var(when.Span(&s.stall, 30*time.Second), "stall", "drop a client that takes longer than `TIME` for its headers, or for 256 KiB of a body")
	f.Var(when.Span(&s.uploadTime, 7*24*time.Hour), "upload-time", "remove a multipart upload that is not complete `TIME` after its beginning")
	f.StringVar(&s.metrics, "metrics", "", "serve /metrics for Prometheus at `HOST:PORT`")
	f.BoolVarP(&s.verbose, "verbose", "v", false, "log each request")
	return c
}

func (s *serveOptions) check() error {
	if s.Root == "" { // probably an unset variable in a script, which must not expose the whole file system
		return cli.Usage("--root needs a directory, such as /projects, or / for all")
	}
	s.Stall, s.UploadTime = s.stall, s.uploadTime
	s.Root, s.Domain = path.Clean("/"+s.Root), strings.ToLower(strings.Trim(s.Domain, "."))
	if _, _, err := net.SplitHostPort(s.listen); err != nil {
		return cli.Usage("--listen %s: want HOST:PORT, such as :7070", s.listen)
	}
	if _, _, err := net.SplitHostPort(s.metrics); err != nil && s.metrics != "" {
		return cli.Usage("--metrics %s: want HOST:PORT, such as :9743", s.metrics)
	}
	switch {
	case s.Region == "":
		return cli.Usage("--region needs a name, such as us-east-1")
	case s.Connections < 1 || s.Transfers < 1:
		return cli.Usage("--connections %d --transfers %d: want 1 or more", s.Connections, s.Transfers)
	case strings.ContainsAny(s.Domain, ":/* "):
		return cli.Usage("--domain %s: want a name alone, such as s3.example.org", s.Domain)
	case s.Stall <= 0 || s.UploadTime < time.Second:
		return cli.Usage("--stall %v --upload-time %v: want a time above 0, and at least 1s", &s.stall, &s.uploadTime)
	case (s.cert.file == "") != (s.cert.keyFile == ""):
		return cli.Usage("--tls-cert and --tls-key go together")
	case s.cert.file == "":
		return nil
	}
	if err := s.cert.read(); err != nil {
		return cli.Usage("%w", err)
	}
	s.TLS = &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return s.cert.now.Load(), nil }}
	return nil
}

func (s *serveOptions) run(ctx context.Context, o *options, out, logTo io.Writer) (err error) {
	s.Log = slog.New(slog.NewTextHandler(logTo, nil))
	// The rfs client would log every connection at the level Info.
	quiet := slog.New(slog.NewTextHandler(logTo, &slog.HandlerOptions{Level: slog.LevelWarn}))
	if s.verbose {
		s.Log = slog.New(slog.NewTextHandler(logTo, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	defer s.reloadAtHangup()()
	l, err := net.Listen("tcp", s.listen)
	if err != nil {
		return fmt.Errorf("--listen: %w", err)
	}
	defer l.Close()
	if s.metrics != "" {
		stop, err := node.ServeMetrics(s.metrics)
		if err != nil {
			return fmt.Errorf("--metrics: %w", err)
		}
		defer stop()
	}
	cluster, err := o.connect(quiet, true)
	if err != nil {
		return err
	}
	g, err := gateway.New(ctx, cluster, s.Options)
	if err != nil {
		return errors.Join(err, cluster.Close())
	}
	scheme := "http"
	if s.TLS != nil {
		scheme = "https"
	}
	fmt.Fprintf(out, "serving %s://%v\n", scheme, l.Addr())
	if err := g.Serve(ctx, l); err != nil { // skip Close, because requests may still be using the cluster's arena
		return err
	}
	return cluster.Close()
}

// reloadAtHangup reads the certificate again at each SIGHUP, until the caller calls stop.
func (s *serveOptions) reloadAtHangup() (stop func()) {
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	go func() {
		for range hangups {
			if s.TLS == nil {
				continue
			}
			if err := s.cert.read(); err != nil {
				s.Log.Error("the gateway keeps its old certificate", "err", err)
			} else {
				s.Log.Info("the gateway has read its certificate again")
			}
		}
	}()
	return func() {
		signal.Stop(hangups)
		close(hangups)
	}
}

type certificate struct {
	file, keyFile string
	now           atomic.Pointer[tls.Certificate]
}

func (c *certificate) read() error {
	pair, err := tls.LoadX509KeyPair(c.file, c.keyFile)
	if err != nil {
		return fmt.Errorf("--tls-cert %s --tls-key %s: %w", c.file, c.keyFile, err)
	}
	c.now.Store(&pair)
	return nil
}
