package mountd

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"rfs/internal/base/child"
	"rfs/internal/connect"
	"rfs/node"
)

// A devGateway is the rfs-s3 of an embedded cluster.
type devGateway struct {
	program, config string // paths
}

// start runs the gateway with a new key for this user, and prints how to reach it.
func (g devGateway) start(ctx context.Context, out io.Writer, d *node.DevCluster) (*child.Process, error) {
	if err := connect.OwnRoot(ctx, d.Connect); err != nil {
		return nil, err
	}
	key, err := g.replaceKey(ctx, filepath.Join(d.Dir(), "s3-access-key"))
	if err != nil {
		return nil, err
	}
	p, url, err := g.serve(ctx)
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(out, `S3 gateway, on which each directory in / is a bucket:

  export AWS_ENDPOINT_URL=%s AWS_REGION=us-east-1 AWS_DEFAULT_REGION=us-east-1
  export AWS_ACCESS_KEY_ID=%s AWS_SECRET_ACCESS_KEY=%s
  aws --endpoint-url $AWS_ENDPOINT_URL s3 mb s3://data

`, url, key.Access, key.Secret)
	return p, nil
}

type s3Key struct {
	Access string `json:"access_key"`
	Secret string `json:"secret_key"`
}

// replaceKey revokes the previous run's key, whose ID is stored in the file at path, and creates a new key.
func (g devGateway) replaceKey(ctx context.Context, path string) (key s3Key, err error) {
	if last, err := os.ReadFile(path); err == nil {
		_, _ = g.run(ctx, "key", "revoke", string(last)) // the user may have revoked it
	}
	groups, err := os.Getgroups()
	if err != nil {
		return key, err
	}
	args := []string{"key", "create", "--json", "--user", strconv.Itoa(os.Getuid()), "--group", strconv.Itoa(os.Getgid())}
	for _, gid := range groups {
		if gid != os.Getgid() {
			args = append(args, "--group", strconv.Itoa(gid))
		}
	}
	text, err := g.run(ctx, args...)
	if err != nil {
		return key, err
	}
	if err := json.Unmarshal(text, &key); err != nil {
		return key, fmt.Errorf("the output of rfs-s3 key create: %w", err)
	}
	return key, os.WriteFile(path, []byte(key.Access), 0o600)
}

func (g devGateway) run(ctx context.Context, args ...string) ([]byte, error) {
	var errs bytes.Buffer
	c := exec.CommandContext(ctx, g.program, append(args, "--config", g.config)...)
	c.Stderr = &errs
	out, err := c.Output()
	if err != nil {
		return nil, fmt.Errorf("rfs-s3 %s %s: %w: %s", args[0], args[1], err, bytes.TrimSpace(errs.Bytes()))
	}
	return out, nil
}

// serve starts the gateway, and returns the address from its first line.
func (g devGateway) serve(ctx context.Context) (_ *child.Process, url string, err error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, "", err
	}
	c := exec.Command(g.program, "serve", "--config", g.config, "--listen", "127.0.0.1:0")
	c.Stdout, c.Stderr = w, os.Stderr
	p, err := child.Start(c)
	if w.Close(); err != nil {
		return nil, "", errors.Join(err, r.Close())
	}
	first := make(chan string, 1)
	go func() {
		defer r.Close()
		line, _ := bufio.NewReader(r).ReadString('\n')
		first <- line
		_, _ = io.Copy(io.Discard, r) // until the gateway ends
	}()
	select {
	case line := <-first:
		if url, ok := strings.CutPrefix(strings.TrimSpace(line), "serving "); ok {
			return p, url, nil
		}
		err = errors.New("the S3 gateway did not start")
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	return nil, "", errors.Join(err, p.Stop())
}
