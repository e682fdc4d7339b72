package ondemand

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"rfs"
	"rfs/internal/agent"
	"rfs/internal/config"
	"rfs/node"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

const (
	startTime = time.Minute      // timeout for each step of the startup
	endTime   = 30 * time.Second // timeout for all members to exit
	clearTime = 10 * time.Second // timeout for removing the data on nodes that were down
)

// A keeper starts the members of an on-demand cluster. The members exit when the keeper is stopped or dies. The keeper
// runs on the machine where `rfs ondemand start` ran.
type keeper struct {
	Cluster
	state   string
	agents  *agent.Group // nil until they are launched
	replies chan reply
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
	k := &keeper{state: state, replies: make(chan reply), address: map[string]string{}}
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
		case <-k.agents.Exited():
			alive = false
		case <-k.replies: // discard the final reply of a member that has exited
		}
	}
	err = k.end()
	if err != nil { // save the error for Stop to return
		_ = os.WriteFile(filepath.Join(state, "problems"), []byte(err.Error()), 0o600)
	}
	return err
}

// launch starts a member on each node. The launchers are killed when ctx ends.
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
	l := agent.Launch{Nodes: k.Nodes, Command: k.Launch, Argv: []string{exe, "ondemand", "node"}, Log: log}
	k.agents, err = agent.Start(ctx, l.Launchers(), agent.Handlers{Stdout: agent.JSONLines(func(r reply) {
		if r.Node != "" {
			k.replies <- r
		}
	})})
	return err
}

// start forms a cluster from the nodes, creates a pool and the job's space, and mounts that space on all nodes.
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

// tell sends an order to all nodes and waits for their replies. The error names the nodes that failed or did not
// answer.
func (k *keeper) tell(ctx context.Context, o order) error {
	if err := k.agents.Send(o); err != nil {
		return err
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
		case <-k.agents.Exited():
			return errors.Join(append(failed, k.noAnswer(waiting, "the end of the command that started them"))...)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return errors.Join(failed...)
}

// noAnswer returns the error for nodes that do not answer. It quotes the end of the log of the members and their
// launchers.
func (k *keeper) noAnswer(nodes []string, until string) error {
	b, _ := os.ReadFile(filepath.Join(k.state, "log"))
	said := ""
	if lines := strings.Split(strings.TrimSpace(string(b)), "\n"); lines[0] != "" {
		said = ", which wrote: " + strings.Join(lines[max(0, len(lines)-3):], "; ")
	}
	return fmt.Errorf("no answer from %s until %s%s: %w", strings.Join(nodes[:min(len(nodes), 10)], ", "), until, said, rfs.ErrUnavailable)
}

// end stops all members, and returns their cleanup errors. It writes the names of the nodes that may still hold data
// to the file "down".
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

// clear starts new members on nodes that were down, to remove the data there. This works if only the member was killed
// and the machine still runs.
func (k *keeper) clear(nodes []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), clearTime)
	defer cancel()
	again := &keeper{Cluster: k.Cluster, state: k.state, replies: make(chan reply)}
	again.Nodes = nodes
	if err := again.launch(ctx); err != nil {
		return err
	}
	err := again.tell(ctx, order{Do: "clear", Spec: &k.Cluster})
	_, end := again.endNodes()
	return errors.Join(err, end)
}

// endNodes tells the members to exit, and waits for them. It returns the nodes that did not confirm their end, usually
// because the member or the machine has died.
func (k *keeper) endNodes() (down []string, err error) {
	if k.agents == nil {
		return nil, nil
	}
	k.agents.CloseInput()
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
		case <-k.agents.Exited():
			return down, err
		case <-late:
			return down, errors.Join(err, fmt.Errorf("some nodes have not ended after %v", endTime))
		}
	}
}
