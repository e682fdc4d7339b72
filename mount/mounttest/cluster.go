package mounttest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"time"

	"rfs/client"
	"rfs/internal/config"
	"rfs/mount"
	"rfs/node"
)

// A cluster runs metadata replicas and targets in the serving process itself, as `rfs dev` does.
type cluster struct {
	dev *node.DevCluster // nil for a cluster that runs elsewhere
	cfg config.Client
	log *slog.Logger
}

// startTime bounds how long a cluster may take to start or stop, on a machine that does much else.
const startTime = 2 * time.Minute

func startCluster(dir string, replicas int) (*cluster, error) {
	ctx, cancel := context.WithTimeout(context.Background(), startTime)
	defer cancel()
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	if path := os.Getenv("RFS_TEST_CLUSTER"); path != "" && replicas == shared.replicas {
		cfg, err := config.LoadClient(path)
		return &cluster{nil, cfg, log}, err
	}
	dev, err := node.Dev(ctx, node.DevOptions{Dir: dir, Replicas: replicas, Log: log, SessionLease: sessionLease()})
	if err != nil {
		return nil, fmt.Errorf("start a cluster: %w", err)
	}
	return &cluster{dev, dev.ClientConfig(), log}, nil
}

// client returns a client with a session of its own, like one on another machine.
func (c *cluster) client(ctx context.Context, o mount.Options) (*client.FS, func() error, error) {
	cfg := c.cfg
	cfg.Soft, cfg.Timeout.Duration, cfg.DirSync = o.Soft, o.Timeout, o.DirSync
	conn, err := node.Connect(cfg, c.log)
	if err != nil {
		return nil, nil, err
	}
	if err := letExpire(ctx, conn); err != nil {
		return nil, nil, errors.Join(err, conn.Close())
	}
	fs, err := conn.Files(ctx)
	if err != nil {
		return nil, nil, errors.Join(err, conn.Close())
	}
	return fs, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), startTime)
		defer cancel()
		return errors.Join(fs.Close(ctx), conn.Close())
	}, nil
}

// limit is `rfs job limit --user uid --bandwidth rate`.
func (c *cluster) limit(ctx context.Context, uid uint32, rate string) error {
	bytes, err := strconv.ParseInt(rate, 10, 64)
	if err != nil {
		return err
	}
	conn, err := node.Connect(c.cfg, c.log)
	if err != nil {
		return err
	}
	_, err = conn.Meta.LimitUser(ctx, uid, nil, &bytes)
	return errors.Join(err, conn.Close())
}
