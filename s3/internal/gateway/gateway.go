// Package gateway serves S3 over HTTP. The library versitygw checks signatures, decodes chunks and writes the XML.
// This package is its back end, and enforces the limits on size, time and concurrency.
//
//	listener -> guard -> versitygw (signature) -> backend -> package objects
//	                         \-> accounts -> package keys
//
// The guard checks URLs with signature version 2, and refuses unsupported features and oversized bodies.
//
// Every user is presented to versitygw as an admin, so that package objects alone checks permissions. Strings from
// versitygw point into the connection's buffer, and must be cloned if they outlive the request.
package gateway

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"reflect"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/auth"
	"github.com/versity/versitygw/s3api"
	"github.com/versity/versitygw/s3api/middlewares"
	"github.com/versity/versitygw/s3api/utils"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/base/pause"
	"rfs/node"
	"rfs/placement"
	"rfs/s3/internal/keys"
	"rfs/s3/internal/objects"
)

// Options say how a gateway serves.
type Options struct {
	Root        string        // the directory whose subdirectories are the buckets
	Region      string        // the region that signatures must name
	Domain      string        // the domain for virtual hosts, as in BUCKET.DOMAIN; "" disables them
	TLS         *tls.Config   // nil: plain HTTP
	Connections int           // limit of open connections
	Transfers   int           // limit of concurrent uploads and downloads
	Stall       time.Duration // timeout for the headers, and for each 256 KiB of a body
	UploadTime  time.Duration // how long an unfinished upload is kept
	Log         *slog.Logger
}

const (
	// HealthPath is the health check endpoint, which needs no signature. It answers 200 while the gateway's session
	// lease is valid, and 503 otherwise. It is not a valid bucket name.
	HealthPath = "/.health"
	// sweepEvery is the time between two searches for expired uploads and keys, unless uploads expire sooner.
	sweepEvery = 10 * time.Minute
	// idleTime is how long a connection waits for its next request.
	idleTime = 2 * time.Minute
	// endTime is how long a gateway waits for running requests when it shuts down.
	endTime = 30 * time.Second
)

// A Gateway is a session with a cluster, and the server that uses it.
type Gateway struct {
	Options
	store   *objects.Store
	keys    *keys.Ring
	buffers *buffers
	usage   usage
	server  *fasthttp.Server
	end     func(context.Context) error // ends the session
}

func init() { utils.SetBucketNameValidationStrict(false) } // directory names need not follow S3's rules

// CheckCluster verifies that the cluster's version supports S3, and that this process may read the users' keys.
func CheckCluster(ctx context.Context, c *node.Cluster) error {
	m, err := c.Meta.Map(ctx, 0)
	if err != nil {
		return err
	}
	if !m.Has(placement.Version5) {
		return fmt.Errorf("S3 needs cluster version 5, and the cluster has %d: upgrade all daemons and clients, then run `rfs cluster upgrade`", max(m.Version, 1))
	}
	for _, err := range c.Meta.Records(ctx, "\x00", "") {
		if errors.Is(err, rfs.ErrPermission) {
			return fmt.Errorf("%s has no member's key, which alone can read the keys of S3's users: use the key file of a server: %w", c.Config.KeyFile, rfs.ErrPermission)
		}
		return err
	}
	return nil
}

// New opens a session with a cluster. The caller calls Serve, and closes the cluster afterwards.
func New(ctx context.Context, c *node.Cluster, o Options) (_ *Gateway, err error) {
	if err := CheckCluster(ctx, c); err != nil {
		return nil, err
	}
	first, err := c.Files(ctx)
	if err != nil {
		return nil, err
	}
	// The callback is empty, because there is no kernel page cache for a recall to invalidate.
	files := resume.New(first, true, func(rfs.InodeID) {}, o.Log)
	g := &Gateway{Options: o, keys: &keys.Ring{Meta: c.Meta}, buffers: newBuffers(o.Transfers)}
	g.store = &objects.Store{FS: files, Meta: c.Meta, Root: o.Root, UploadTime: o.UploadTime}
	g.end = func(ctx context.Context) error {
		files.Stop()
		return first.Close(ctx)
	}
	if err = g.store.CheckRoot(ctx); err == nil {
		g.server, err = g.newServer()
	}
	if err != nil {
		return nil, errors.Join(err, g.end(ctx))
	}
	c.Meta.CountBy(g.usage.counts)
	return g, nil
}

func (g *Gateway) newServer() (*fasthttp.Server, error) {
	nobody := middlewares.RootUserConfig{Access: rand.Text(), Secret: rand.Text()}
	api, err := s3api.New(&backend{Gateway: g}, nobody, g.Region, accounts{g: g}, nil, nil, nil, outcomes{},
		s3api.WithQuiet(), s3api.WithKeepAlive(), s3api.WithHostStyle(g.Domain),
		s3api.WithConcurrencyLimiter(g.Connections, g.Connections), s3api.WithMiddleware("/", g.guard))
	if err != nil {
		return nil, err
	}
	// versitygw has no options for timeouts or a listener, and does not expose its server.
	app := (*fiber.App)(reflect.ValueOf(api).Elem().FieldByName("app").UnsafePointer())
	app.Handler() // builds the routes
	s := app.Server()
	s.Name, s.ReadTimeout, s.WriteTimeout, s.IdleTimeout = "rfs-s3", g.Stall, g.Stall, idleTime
	// Otherwise a form's file would be written to the local disk before any signature is checked.
	s.DisablePreParseMultipartForm = true
	s.WriteBufferSize = 16 << 10 // so that a small object is sent together with its headers
	s.CloseOnShutdown = true
	s.ConnState = func(c net.Conn, state fasthttp.ConnState) {
		// Renew the deadline, or fasthttp would send "100 Continue" under the expired one of the last response.
		if state == fasthttp.StateActive {
			_ = c.SetWriteDeadline(time.Now().Add(2 * g.Stall)) // reading the headers may use half of this
		}
	}
	malformed := s.ErrorHandler
	s.ErrorHandler = func(rc *fasthttp.RequestCtx, err error) {
		if !isTimeout(err) {
			malformed(rc, err)
			return
		}
		rc.SetStatusCode(errTimeout.StatusCode())
		rc.Success(fiber.MIMEApplicationXML, errTimeout.XMLBody("", ""))
	}
	return s, nil
}

// Serve answers requests until ctx ends. It then waits for those under way, and ends the session.
func (g *Gateway) Serve(ctx context.Context, l net.Listener) error {
	if l = (listener{l}); g.TLS != nil {
		l = tls.NewListener(l, g.TLS)
	}
	ctx, stop := context.WithCancelCause(ctx)
	served := make(chan struct{})
	go func() {
		defer close(served)
		if err := g.server.Serve(l); err != nil {
			stop(err)
		}
	}()
	for wait := time.Duration(0); pause.For(ctx, wait); wait = pause.Jitter(min(sweepEvery, g.UploadTime)) {
		if err := errors.Join(g.store.Sweep(ctx), g.keys.Sweep(ctx)); err != nil && ctx.Err() == nil {
			g.Log.Warn("could not remove expired uploads and keys", "err", err)
		}
	}
	stop(nil)
	drain, cancel := context.WithTimeout(context.Background(), endTime)
	defer cancel()
	err := g.server.ShutdownWithContext(drain)
	_ = l.Close() // in case the server had not started accepting yet
	<-served
	if err != nil { // requests still use the session's memory
		return fmt.Errorf("requests were still under way after %v", endTime)
	}
	end, cancel := context.WithTimeout(context.Background(), endTime)
	defer cancel()
	if err := context.Cause(ctx); errors.As(err, new(*net.OpError)) {
		return errors.Join(err, g.end(end))
	}
	return g.end(end)
}

// accounts tells versitygw the secrets of keys.
type accounts struct {
	auth.IAMServiceSingle // rejects all other IAM operations
	g                     *Gateway
}

func (a accounts) GetUserAccount(access string) (auth.Account, error) {
	k, err := a.g.keys.Find(context.Background(), access)
	if err != nil {
		return auth.Account{}, a.g.explain(err)
	} else if k == nil {
		return auth.Account{}, auth.ErrNoSuchUser
	}
	return auth.Account{Access: k.Access, Secret: k.Secret, Role: auth.RoleAdmin}, nil
}
