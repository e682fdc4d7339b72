package connect

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"rfs/internal/base/parallel"
	"rfs/internal/config"
	"rfs/raftmeta/session"
)

// reachTimeout is how long Reach waits for each replica.
const reachTimeout = time.Second

// Reach asks all metadata replicas of the configuration at once, and returns nil if one of them knows a
// leader. Else the error has a line for each replica, with its address and the reason.
func Reach(ctx context.Context, cfg config.Client) error {
	id, err := config.ReadKey(cfg.KeyFile)
	if err != nil {
		return err
	}
	cfg.Transport.Mode, cfg.Transport.Streams = config.ModeTCP, 1
	n, err := OpenNetwork(cfg.Transport, id, "client "+hostname(), slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	defer n.Close()
	var led atomic.Bool
	err = parallel.Each(cfg.Meta, len(cfg.Meta), func(at string) error {
		if err := n.reach(ctx, at); err != nil {
			return fmt.Errorf("%s: %w", at, err)
		}
		led.Store(true)
		return nil
	})
	if led.Load() {
		return nil
	}
	return err
}

// reach asks one replica whether it knows a leader.
func (n *Network) reach(ctx context.Context, at string) error {
	ctx, cancel := context.WithTimeout(ctx, reachTimeout)
	defer cancel()
	conn, err := n.Transport.Dial(ctx, ParseAddr(at))
	if err != nil {
		return err
	}
	_ = conn.Close()
	c, err := session.NewClient(session.Config{Replicas: ParseAddrs([]string{at}), Transport: n.Transport, Arena: n.Arena})
	if err != nil {
		return err
	}
	defer c.Close(ctx)
	switch st := c.ClusterStatus(ctx)[0]; {
	case st.Err != nil:
		return st.Err
	case st.Role == "uninitialized":
		return errors.New("it answers, but belongs to no cluster yet: run `rfsd cluster init` to make one")
	case st.Leader == 0:
		return errors.New("it answers, but knows no leader: a majority of the metadata replicas is down or cut off")
	}
	return nil
}
