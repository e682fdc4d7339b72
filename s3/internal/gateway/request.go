package gateway

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/auth"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"

	"rfs"
	"rfs/client"
	"rfs/internal/base/fair"
	"rfs/internal/observe/metrics"
	"rfs/internal/tree/permit"
	"rfs/s3/internal/objects"
)

// A request holds the gateway's state for one HTTP request, until the response is sent.
type request struct {
	// Context is never cancelled. Calls to the cluster are bounded by the rfs client's timeout instead.
	fair.Context
	g     *Gateway
	http  *fasthttp.RequestCtx
	start time.Time

	presigner *auth.Account // who signed the URL, if it has a valid version 2 signature

	user   *objects.User
	bucket *objects.Bucket // the bucket named in the URL
	buffer *[bufferSize]byte
	source *objects.Reader

	action, status string
	bytes          int64 // object data transferred
	drained        bool  // its body was read to the end
	partsCount     int   // see addPartsCount
}

type requestKey struct{}

func (g *Gateway) begin(rc *fasthttp.RequestCtx) *request {
	r := &request{g: g, http: rc, start: time.Now(), action: "Other", status: metrics.OK}
	r.Context.Context = context.Background()
	rc.SetUserValue(requestKey{}, r)
	return r
}

func requestOf(ctx context.Context) *request { return ctx.Value(requestKey{}).(*request) }

// Close is called by fasthttp when the answer is sent, or the connection has ended.
func (r *request) Close() error {
	if r.source != nil {
		r.source.Close()
	}
	if r.buffer != nil {
		r.g.buffers.put(r.buffer)
	}
	metrics.Observe("s3", r.action, "", r.status, r.start, int(r.bytes))
	if r.user != nil {
		r.g.usage.ended(r)
	}
	return nil
}

// outcomes is versitygw's metrics hook. It records each request's action and result.
type outcomes struct{}

func (outcomes) Close() {}

func (outcomes) Send(c fiber.Ctx, err error, action string, _ int64, _ int) {
	r, ok := c.RequestCtx().UserValue(requestKey{}).(*request)
	if !ok {
		return
	}
	if name, ok := strings.CutPrefix(action, "s3_"); ok {
		r.action = name
	}
	if no, ok := errors.AsType[s3err.S3Error](err); ok {
		r.status = no.BaseError().Code
	} else if err != nil {
		r.status = "InternalError"
	}
	if r.g.Log.Enabled(r, slog.LevelDebug) {
		account, _ := utils.ContextKeyAccount.Get(c).(auth.Account)
		r.g.Log.Debug("request", "action", r.action, "path", c.Path(), "key", account.Access, "from", c.IP(), "status", r.status, "took", time.Since(r.start))
	}
}

// identify finds the user whose signature was checked.
func (r *request) identify() error {
	// Set the account here: versitygw clears it after guard, and reads it only after GetBucketAcl.
	if r.presigner != nil {
		r.http.SetUserValue(string(utils.ContextKeyAccount), *r.presigner)
	}
	account, ok := r.http.UserValue(string(utils.ContextKeyAccount)).(auth.Account)
	if r.user != nil {
		return nil
	} else if !ok {
		return rfs.ErrAccess
	}
	k, err := r.g.keys.Find(r, account.Access)
	if err != nil {
		return err
	} else if k == nil {
		return s3err.GetInvalidAccessKeyIdErr(account.Access)
	}
	r.user = &objects.User{Caller: permit.Caller{UID: k.UID, GID: k.GID, Groups: k.Groups}, Umask: k.Umask, Space: k.Space}
	r.Set(fair.Key{User: fair.User(k.UID)})
	if k.UID == 0 {
		r.user.Caps = ^uint64(0)
	}
	return nil
}

// open identifies the user and opens the bucket named in the URL.
func (r *request) open(bucket string) (err error) {
	if err = r.identify(); err == nil && r.bucket == nil {
		r.bucket, err = r.g.store.Bucket(r, r.user, strings.Clone(bucket))
		if err == nil {
			r.Set(fair.Key{User: fair.User(r.user.UID), Job: fair.Job(r.bucket.Job)})
		}
	}
	return err
}

// inBucket opens the request's bucket, calls do, and translates any error into an S3 error.
func inBucket(ctx context.Context, bucket string, do func(*request) error) error {
	r := requestOf(ctx)
	err := r.open(bucket)
	if err == nil {
		err = do(r)
	}
	return r.g.explain(err)
}

// bufferSize is the buffer of one transfer, whatever the object's size. It is larger than a cell, so a small object is
// read in one step.
const bufferSize = 256 << 10

// buffers is a pool of transfer buffers that also limits the number of concurrent transfers.
type buffers struct {
	used chan struct{}
	free sync.Pool
}

func newBuffers(most int) *buffers {
	return &buffers{used: make(chan struct{}, most), free: sync.Pool{New: func() any { return new([bufferSize]byte) }}}
}

func (b *buffers) put(p *[bufferSize]byte) {
	b.free.Put(p)
	<-b.used
}

// memory returns the buffer of the request, or SlowDown if too many transfers are under way.
func (r *request) memory() ([]byte, error) {
	if r.buffer == nil {
		select {
		case r.g.buffers.used <- struct{}{}:
			r.buffer = r.g.buffers.free.Get().(*[bufferSize]byte)
		default:
			return nil, s3err.GetAPIError(s3err.ErrSlowDown)
		}
	}
	return r.buffer[:], nil
}

var (
	errUnavailable = s3err.APIError{Code: "ServiceUnavailable", HTTPStatusCode: http.StatusServiceUnavailable,
		Description: "The rfs cluster has not answered in time, or the file keeps changing. Try again; `rfs status` shows the state of the cluster."}
	errTimeout = s3err.APIError{Code: "RequestTimeout", HTTPStatusCode: http.StatusBadRequest,
		Description: "The request has come too slowly. Send it again."}
	errQuota = s3err.APIError{Code: "QuotaExceeded", HTTPStatusCode: http.StatusForbidden,
		Description: "A quota of the directory, the user or the group is full. Delete objects, abort unfinished uploads, or ask for more (rfs quota)."}
)

// explanations maps rfs errors to S3 errors.
var explanations = []struct {
	answer s3err.S3Error
	errs   []error
}{
	{s3err.GetAPIError(s3err.ErrAccessDenied), []error{rfs.ErrAccess, rfs.ErrPermission, rfs.ErrReadOnly}},
	{errQuota, []error{rfs.ErrQuota}},
	{s3err.GetAPIError(s3err.ErrNoSpaceLeftOnDevice), []error{rfs.ErrNoSpace, rfs.ErrTooManyLinks}},
	{errUnavailable, []error{rfs.ErrUnavailable, rfs.ErrSessionLost, rfs.ErrStale, rfs.ErrCrossDevice, client.ErrClosed, context.DeadlineExceeded}},
}

// explain translates an error into an S3 error.
func (g *Gateway) explain(err error) error {
	if err == nil {
		return nil
	}
	if no, ok := errors.AsType[s3err.S3Error](err); ok {
		return no
	}
	for _, x := range explanations {
		for _, cause := range x.errs {
			if errors.Is(err, cause) {
				if x.answer.StatusCode() >= http.StatusInternalServerError {
					g.Log.Warn("a request has failed", "err", err)
				}
				return x.answer
			}
		}
	}
	g.Log.Error("a request has failed", "err", err)
	return s3err.GetAPIError(s3err.ErrInternalError)
}

// blame translates an error from reading a request's body into an S3 error.
func blame(err error) error {
	if no, ok := errors.AsType[s3err.S3Error](err); ok {
		return no
	} else if isTimeout(err) {
		return errTimeout
	}
	return s3err.GetAPIError(s3err.ErrIncompleteBody)
}

func isTimeout(err error) bool {
	x, ok := errors.AsType[net.Error](err)
	return ok && x.Timeout()
}
