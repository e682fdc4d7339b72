package command

import (
	"cmp"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/s3utils"
	"github.com/spf13/cobra"

	"rfs/bench/internal/s3load"
	"rfs/internal/base/when"
	"rfs/internal/cli"
)

func newS3() *cobra.Command {
	var o s3load.Options
	var endpoint string
	c := &cobra.Command{
		Use:   "s3",
		Short: "Measure rfs-s3 beside MinIO and versitygw, or any S3 endpoint",
		Long: `Put and get objects of 10 MiB. Put, get, head and delete objects of 10 KiB. List empty objects that are in one directory.
The payloads are not signed. Each object is read once while the time runs, and all its bytes are compared, those of large objects in a second pass.

Without --endpoint the command starts these systems on loopback, and runs each round on them in turn:

    rfs 4+2                "rfs dev --s3", with the rfs that is beside this program or on PATH
    MinIO 4+2              six drives and EC:2; only if minio is on PATH
    versitygw on a mount   its POSIX back end on "rfs dev --mount"; only if versitygw is on PATH

The table shows the rate of each job, the CPU time of all processes of the system, and the ratios of the rates.

With --endpoint it works in a new bucket, or below a new prefix in --bucket, and removes its objects at the end. It reads $AWS_ACCESS_KEY_ID,
$AWS_SECRET_ACCESS_KEY, $AWS_SESSION_TOKEN, and $AWS_REGION or $AWS_DEFAULT_REGION. Buckets are named in the path. $SSL_CERT_FILE names a private authority for https.`,
		Example: "  rfs-bench s3\n  rfs-bench s3 --only rfs,MinIO --jobs KiB --rounds 1\n  rfs-bench s3 --endpoint https://gateway1:9000 --bucket scratch",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) (err error) {
			given := c.Flags().Changed
			switch {
			case min(o.Large, o.Small, o.Keys, o.Concurrency, o.Rounds) < 1 || o.Limit <= 0:
				return cli.Usage("s3: --large, --small, --keys, --concurrency, --rounds and --limit must be above 0")
			case given("endpoint") && (given("only") || given("dir")):
				return cli.Usage("s3: --only and --dir are for the systems that the command starts: leave them out with --endpoint")
			case given("bucket") && !given("endpoint"):
				return cli.Usage("s3: --bucket needs --endpoint")
			case given("bucket") && s3utils.CheckValidBucketName(o.Bucket) != nil:
				return cli.Usage("--bucket %q: want the name of a bucket, without a path", o.Bucket)
			case given("endpoint"):
				if o.Endpoint, err = endpointAt(endpoint); err != nil {
					return err
				}
			}
			o.Progress = c.ErrOrStderr()
			r, err := o.Measure(c.Context())
			return report(c, r, err, s3load.Table)
		},
	}
	c.Flags().StringVar(&endpoint, "endpoint", "", "measure the S3 service at `URL`, and start none")
	c.Flags().StringVar(&o.Bucket, "bucket", "", "use the existing bucket `NAME` of the endpoint")
	c.Flags().IntVar(&o.Large, "large", 100, "number of objects of 10 MiB")
	c.Flags().IntVar(&o.Small, "small", 10_000, "number of objects of 10 KiB")
	c.Flags().IntVar(&o.Keys, "keys", 100_000, "number of keys to list")
	c.Flags().IntVar(&o.Concurrency, "concurrency", 16, "requests under way; a listing has one")
	c.Flags().Var(when.Span(&o.Limit, 20*time.Second), "limit", "begin no more requests of a job after `TIME`")
	c.Flags().IntVar(&o.Rounds, "rounds", 2, "number of times that each system runs all jobs")
	c.Flags().StringSliceVar(&o.Only, "only", nil, "measure only systems whose names contain one of these `WORDS`")
	c.Flags().StringSliceVar(&o.Jobs, "jobs", nil, "run only jobs whose names contain one of these `WORDS`, like PUT, KiB or LIST")
	c.Flags().StringVar(&o.Dir, "dir", "/dev/shm", "keep the data of all systems in `DIR`")
	return c
}

// endpointAt returns an endpoint with the key from the environment.
func endpointAt(address string) (*s3load.Endpoint, error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || strings.Trim(u.Path, "/") != "" {
		return nil, cli.Usage("--endpoint %q: want http://HOST:PORT or https://HOST:PORT", address)
	}
	e := &s3load.Endpoint{URL: u, Region: cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"), "us-east-1"),
		AccessKey: os.Getenv("AWS_ACCESS_KEY_ID"), SecretKey: os.Getenv("AWS_SECRET_ACCESS_KEY"), Token: os.Getenv("AWS_SESSION_TOKEN")}
	if e.AccessKey == "" || e.SecretKey == "" {
		return nil, cli.Usage("--endpoint needs a key: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}
	return e, nil
}
