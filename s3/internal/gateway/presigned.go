package gateway

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha1"
	"encoding/base64"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
)

// aws-cli 1, boto3 and s3cmd presign URLs with signature version 2 by default, and versitygw knows only version 4. So
// the gateway checks these itself:
//
//	PATH?AWSAccessKeyId=KEY&Expires=SECONDS&Signature=base64(HMAC-SHA1(secret, text))
//
//	text   method \n Content-MD5 \n Content-Type \n SECONDS \n each x-amz- header as name:value \n
//	       /BUCKET/KEY ? the signed parameters
//
// Version 2 leaves all other query parameters unsigned, so anyone with the URL could set them. The gateway therefore
// rejects requests that have such parameters.

// signedQueries lists the supported query parameters that a version 2 signature covers.
var signedQueries = []string{"uploads", "uploadId", "partNumber", "tagging", "delete", "versionId", "location",
	"response-cache-control", "response-content-disposition", "response-content-encoding", "response-content-language", "response-content-type", "response-expires"}

var (
	errExpired = s3err.APIError{Code: "AccessDenied", HTTPStatusCode: http.StatusForbidden,
		Description: "The presigned URL has expired, or has no number for Expires. Ask for a new one."}
	errSignature = s3err.APIError{Code: "SignatureDoesNotMatch", HTTPStatusCode: http.StatusForbidden,
		Description: "The signature of the URL does not fit the request. Version 2 also signs the headers Content-Type, Content-MD5 and x-amz-*: send those that were signed, and no others."}
)

// checkPresigned verifies a URL that was presigned with version 2, and marks the request as authenticated for
// versitygw. It ignores other requests.
func (r *request) checkPresigned(c fiber.Ctx) s3err.S3Error {
	g, rc := r.g, r.http
	query := rc.QueryArgs()
	if !query.Has("AWSAccessKeyId") {
		return nil
	}
	take := func(name string) string {
		defer query.Del(name)
		return string(query.Peek(name))
	}
	access, expires, signature := take("AWSAccessKeyId"), take("Expires"), take("Signature")
	if end, err := strconv.ParseInt(expires, 10, 64); err != nil || time.Now().Unix() > end {
		return errExpired
	}
	moveHeaders(rc)
	resource, no := g.signedResource(rc)
	if no != nil {
		return no
	}
	account, err := accounts{g: g}.GetUserAccount(access)
	if no, ok := errors.AsType[s3err.S3Error](err); ok {
		return no
	} else if err != nil {
		return s3err.GetInvalidAccessKeyIdErr(access)
	}
	mac := hmac.New(sha1.New, []byte(account.Secret))
	mac.Write([]byte(signedHead(rc, expires) + resource))
	if !hmac.Equal([]byte(signature), base64.StdEncoding.AppendEncode(nil, mac.Sum(nil))) {
		return errSignature
	}
	if rc.IsPut() && rc.Request.Header.ContentLength() < 0 {
		return s3err.GetAPIError(s3err.ErrMissingContentLength)
	}
	if rc.IsPut() && rc.Request.IsBodyStream() {
		utils.ContextKeyBodyReader.Set(c, rc.RequestBodyStream())
	}
	r.presigner = &account
	utils.ContextKeyAuthenticated.Set(c, true)
	return nil
}

func isSignedHeader(name string) bool {
	return isAmz([]byte(name)) || name == "content-md5" || name == "content-type"
}

// moveHeaders converts query parameters that represent signed headers into real headers.
func moveHeaders(rc *fasthttp.RequestCtx) {
	var moved []string
	for k, v := range rc.QueryArgs().All() {
		if name := string(k); isSignedHeader(strings.ToLower(name)) {
			rc.Request.Header.SetBytesV(name, v)
			moved = append(moved, name)
		}
	}
	for _, name := range moved {
		rc.QueryArgs().Del(name)
	}
}

// signedHead returns the first part of the string to sign: everything before the resource.
func signedHead(rc *fasthttp.RequestCtx, expires string) string {
	values := map[string][]string{}
	for k, v := range rc.Request.Header.All() {
		if name := strings.ToLower(string(k)); isSignedHeader(name) {
			values[name] = append(values[name], strings.TrimSpace(string(v)))
		}
	}
	lines := []string{string(rc.Method()), strings.Join(values["content-md5"], ","), strings.Join(values["content-type"], ","), expires}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if isAmz([]byte(name)) {
			lines = append(lines, name+":"+strings.Join(values[name], ","))
		}
	}
	return strings.Join(lines, "\n") + "\n"
}

// signedResource returns the last part of the string to sign: the raw path including the bucket, and the query
// parameters sorted by name.
func (g *Gateway) signedResource(rc *fasthttp.RequestCtx) (string, s3err.S3Error) {
	resource := string(rc.URI().PathOriginal())
	if bucket := g.bucketOfHost(rc); bucket != "" {
		resource = "/" + url.PathEscape(bucket) + resource
	}
	var pairs [][2]string
	for k, v := range rc.QueryArgs().All() {
		if !slices.Contains(signedQueries, string(k)) {
			return "", s3err.APIError{Code: "InvalidRequest", HTTPStatusCode: http.StatusBadRequest,
				Description: "A signature of version 2 does not cover ?" + url.QueryEscape(string(k)) + ". Presign the URL with version 4."}
		}
		pairs = append(pairs, [2]string{string(k), string(v)})
	}
	slices.SortStableFunc(pairs, func(a, b [2]string) int { return cmp.Compare(a[0], b[0]) })
	separator := "?"
	for _, p := range pairs {
		if resource, separator = resource+separator+p[0], "&"; p[1] != "" {
			resource += "=" + p[1]
		}
	}
	return resource, nil
}
