package ondemand

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"rfs"
	"rfs/internal/agent"
	"rfs/internal/config"
	"rfs/node"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

const (
	startTime = time.Minute      // longest time until all nodes have done an order of the start
	endTime   = 30 * time.Second // longest time until all nodes have ended
	clearTime = 10 * time.Second // longest time until the nodes that were down have removed their data
)

// A keeper starts the nodes of a cluster on demand, and ends them when it is told to, or dies. It runs where `rfs ondemand start` did.
type keeper struct {
	Cluster
	state   string
	streams []io.WriteCloser // to the nodes
	replies chan reply
	ended   chan struct{} // closed when all commands that started nodes have ended
	address map[string]string
	cluster *node.Cluster // nil until the nodes serve
}

// Keep runs the cluster of a state directory until ctx ends. It calls ready once the cluster is mounted on all nodes.
func Keep(ctx context.Context, state string, ready func()) error {
	lock, err := lockDir(state)
	if err != nil {
		return err
	}
	defer lock.Close()
	k := &keeper{state: state, replies: make(chan reply), ended: make(chan struct{}), address: map[string]string{}}
	if k.Cluster, err = Read(state); err != nil {
		return err
	}
	if err = k.launch(context.Background()); err == nil {
		err = k.start(ctx)
	}
	if err != nil {
		return errors.Join(err, k.end())
	}
	ready()
	for alive := true; alive; {
		select {
		case <-ctx.Done():
			alive = false
		case <-k.ended:
			alive = false
		case <-k.replies: // of a node that has ended
		}
	}
	err = k.end()
	if err != nil { // Stop returns it
		_ = os.WriteFile(filepath.Join(state, "problems"), []byte(err.Error()), 0o600)
	}
	return err
}

// launch runs the commands that start the nodes. It kills them when ctx ends.
func (k *keeper) launch(ctx context.Context) error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	log, err := os.Create(filepath.Join(k.state, "log"))
	if err != nil {
		return err
	}
	defer log.Close()
	var running sync.WaitGroup
	defer func() {
		go func() {
			running.Wait()
			close(k.ended)
		}()
	}()
	for _, args := range agent.Commands(k.Nodes, k.Launch, exe, "ondemand", "node") {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Stderr = log
		in, err := cmd.StdinPipe()
		if err != nil {
			return err
		}
		out, err := cmd.StdoutPipe()
		if err != nil {
			return err
		}
		if err := cmd.Start(); err != nil {
			return err
		}
		k.streams = append(k.streams, in)
		running.Go(func() {
			for lines := bufio.NewScanner(out); lines.Scan(); {
				var r reply
				if json.Unmarshal(lines.Bytes(), &r) == nil && r.Node != "" { // else the command said something itself
					k.replies <- r
				}
			}
			_ = cmd.Wait()
		})
	}
	return nil
}

// start makes a cluster of the nodes, with a pool and a space for the job, and mounts that on all nodes.
func (k *keeper) start(ctx context.Context) error {
	scheme, err := placement.ParseScheme(k.Scheme)
	if err != nil {
		return err
	}
	keyFile := filepath.Join(k.state, "cluster.key")
	if err := config.NewIdentity().Write(keyFile); err != nil {
		return err
	}
	key, err := os.ReadFile(keyFile)
	if err != nil {
		return err
	}
	if err := k.tell(ctx, order{Do: "prepare", Spec: &k.Cluster, Key: string(key)}); err != nil {
		return err
	}
	cfg := config.DefaultClient()
	cfg.KeyFile, cfg.Transport.ArenaGrows = keyFile, false
	for _, n := range k.Nodes[:k.replicas(int(scheme.M))] {
		cfg.Meta = append(cfg.Meta, k.address[n])
	}
	if _, err := config.WriteClient(k.state, cfg); err != nil {
		return err
	}
	if err := k.tell(ctx, order{Do: "serve", Meta: cfg.Meta}); err != nil {
		return err
	}
	if err := k.initCluster(ctx, cfg, scheme); err != nil {
		return err
	}
	return k.tell(ctx, order{Do: "mount"})
}

func (k *keeper) initCluster(parent context.Context, cfg config.Client, scheme placement.Scheme) (err error) {
	ctx, cancel := context.WithTimeout(parent, startTime)
	defer cancel()
	if k.cluster, err = node.Connect(cfg, slog.New(slog.DiscardHandler)); err != nil {
		return err
	}
	meta := k.cluster.Meta
	if _, err := meta.ClusterInit(ctx); err != nil {
		return err
	}
	for up := 0; up < len(k.Nodes); {
		m, err := meta.RefreshMap(ctx)
		if err == nil {
			up = m.UpTargets()
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-parent.Done():
			return context.Cause(parent)
		case <-ctx.Done():
			return fmt.Errorf("%d of %d nodes serve after %v: %w", up, len(k.Nodes), startTime, err)
		}
	}
	if _, err := meta.CreatePool(ctx, attr.PoolSpec{Name: "default", Scheme: scheme}); err != nil {
		return err
	}
	_, err = meta.CreateJob(ctx, attr.JobSpec{Name: k.Name, UID: uint32(os.Getuid()), GID: uint32(os.Getgid())})
	return err
}

// tell gives all nodes an order, and returns when each has done it. The error names nodes that failed or do not answer.
func (k *keeper) tell(ctx context.Context, o order) error {
	line, err := json.Marshal(o)
	if err != nil {
		return err
	}
	for _, s := range k.streams {
		_, _ = s.Write(append(line, '\n')) // a node that has ended does not answer
	}
	late := time.NewTimer(startTime)
	defer late.Stop()
	waiting := slices.Clone(k.Nodes)
	var failed []error
	for len(waiting) > 0 {
		select {
		case r := <-k.replies:
			i := slices.Index(waiting, r.Node)
			if i < 0 || r.Done != o.Do {
				continue
			}
			waiting = slices.Delete(waiting, i, i+1)
			if r.Err != "" {
				failed = append(failed, fmt.Errorf("node %s: %s", r.Node, r.Err))
			}
			if r.Address != "" {
				k.address[r.Node] = r.Address
			}
		case <-late.C:
			return errors.Join(append(failed, k.noAnswer(waiting, startTime.String()))...)
		case <-k.ended:
			return errors.Join(append(failed, k.noAnswer(waiting, "the end of the command that started them"))...)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return errors.Join(failed...)
}

// noAnswer returns the error for nodes that do not answer, with the last lines that the nodes or the commands that started them wrote.
func (k *keeper) noAnswer(nodes []string, until string) error {
	b, _ := os.ReadFile(filepath.Join(k.state, "log"))
	said := ""
	if lines := strings.Split(strings.TrimSpace(string(b)), "\n"); lines[0] != "" {
		said = ", which wrote: " + strings.Join(lines[max(0, len(lines)-3):], "; ")
	}
	return fmt.Errorf("no answer from %s until %s%s: %w", strings.Join(nodes[:min(len(nodes), 10)], ", "), until, said, rfs.ErrUnavailable)
}

// end ends all nodes. The error says what they could not clean up. The file "down" names the nodes that may still have data.
func (k *keeper) end() error {
	down, err := k.endNodes()
	if k.cluster == nil { // the start has failed
		return err
	}
	_ = k.cluster.Close()
	if len(down) > 0 && k.clear(down) == nil {
		down = nil
	}
	return errors.Join(err, os.WriteFile(filepath.Join(k.state, "down"), []byte(strings.Join(down, ", ")), 0o600))
}

// clear has nodes remove what their daemons left, which may have been killed while the machines live on.
func (k *keeper) clear(nodes []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), clearTime)
	defer cancel()
	again := &keeper{Cluster: k.Cluster, state: k.state, replies: make(chan reply), ended: make(chan struct{})}
	again.Nodes = nodes
	if err := again.launch(ctx); err != nil {
		return err
	}
	err := again.tell(ctx, order{Do: "clear", Spec: &k.Cluster})
	_, end := again.endNodes()
	return errors.Join(err, end)
}

// endNodes closes the streams to the nodes, and returns when all have ended. Down are those that did not end by themselves: they, or their
// daemons, were killed.
func (k *keeper) endNodes() (down []string, err error) {
	for _, s := range k.streams {
		_ = s.Close()
	}
	late := time.After(endTime)
	down = slices.Clone(k.Nodes)
	for {
		select {
		case r := <-k.replies:
			if r.Done != "end" {
				continue
			}
			down = slices.DeleteFunc(down, func(n string) bool { return n == r.Node })
			if r.Err != "" {
				err = errors.Join(err, fmt.Errorf("node %s: %s", r.Node, r.Err))
			}
		case <-k.ended:
			return down, err
		case <-late:
			return down, errors.Join(err, fmt.Errorf("some nodes have not ended after %v", endTime))
		}
	}
}
