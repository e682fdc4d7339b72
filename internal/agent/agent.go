// Package agent runs a worker process, an agent, on each of many nodes and exchanges lines of text with it.
// `rfs ondemand`, `rfs job broadcast` and `rfs-bench cluster` use it, each with messages of its own.
//
// These commands run as ordinary users, so no daemon on the nodes can start their work. They use the site's launcher
// instead, and talk over its standard streams. The launcher is either one srun for all nodes, or a command such as
// "ssh {node}" for each node.
//
//	command                 launcher                 agent
//	Group.Send        ---- standard input ---->      ReadOrders
//	Handlers.Stdout   <--- standard output ----      prints lines that contain its NodeName
//	Group.CloseInput  ---- end of file ------->      cleans up and exits
//	Handlers.Exit     <--- the launcher exits
//
// The following always holds:
//   - Every order goes to all agents, because srun copies its input to all tasks. Orders arrive in sequence.
//   - A launcher that does not read its input delays neither the command nor the other launchers.
//   - Exit is called once for each launcher, after all of its lines were handled.
//   - If the command dies, the agents see the end of their input, so they do not outlive it.
//
// A typical use is:
//
//	g, err := agent.Start(ctx, agent.Launch{Nodes: nodes, Argv: argv}.Launchers(), handlers)
//	defer g.Stop(2 * time.Second)
//	...
//	err = g.Send(order)
package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"sync"
	"time"

	"rfs/internal/base/pause"
)

// Handlers receive what the launchers print, and their exits. They are called from several goroutines, with the nodes
// of the launcher in question. Each of them may be nil.
type Handlers struct {
	Stdout, Stderr func(nodes []string, line string)
	// Exit gets the launcher's error and the last line of its standard error, which often explains a failure.
	Exit func(nodes []string, err error, lastLine string)
}

// JSONLines returns a handler that decodes each line. It skips other output, such as that of a login script.
func JSONLines[T any](handle func(T)) func(nodes []string, line string) {
	return func(_ []string, line string) {
		var message T
		if json.Unmarshal([]byte(line), &message) == nil {
			handle(message)
		}
	}
}

// A Group is a set of running agents. Only one goroutine at a time may call its methods.
type Group struct {
	inputs []input
	kill   context.CancelFunc
	exited chan struct{}
}

// An input is the standard input of a launcher.
type input struct {
	io.WriteCloser
	written chan struct{} // closed when the latest order is written; nil before the first
}

// Start starts the launchers, and kills them when ctx ends. If some cannot start, it calls Exit for them and returns
// the first error. The others run nevertheless, so the caller must end the group even after an error.
func Start(ctx context.Context, launchers []Launcher, h Handlers) (g *Group, failed error) {
	g = &Group{exited: make(chan struct{})}
	ctx, g.kill = context.WithCancel(ctx)
	var running sync.WaitGroup
	for _, l := range launchers {
		stdout, stderr := &lineWriter{nodes: l.Nodes, handle: h.Stdout}, &lineWriter{nodes: l.Nodes, handle: h.Stderr}
		stdin, wait, err := l.start(ctx, stdout, stderr)
		if failed = cmp.Or(failed, err); err == nil {
			g.inputs = append(g.inputs, input{WriteCloser: stdin})
		}
		running.Go(func() {
			if err == nil {
				err = wait()
			}
			stdout.flush()
			stderr.flush()
			if h.Exit != nil {
				h.Exit(l.Nodes, err, stderr.last)
			}
		})
	}
	go func() {
		running.Wait()
		g.kill() // releases the context
		close(g.exited)
	}()
	return g, failed
}

// Send queues an order for all agents as a line of JSON. It fails only if the order cannot be encoded.
func (g *Group) Send(order any) error {
	line, err := json.Marshal(order)
	if err != nil {
		return err
	}
	line = append(line, '\n')
	for i, in := range g.inputs {
		written := make(chan struct{})
		g.inputs[i].written = written
		go func() {
			defer close(written)
			if in.written != nil {
				<-in.written
			}
			_, _ = in.Write(line) // Exit reports a launcher that is gone
		}()
	}
	return nil
}

// CloseInput tells the agents to clean up and exit. Orders that are still queued are dropped.
func (g *Group) CloseInput() {
	for _, in := range g.inputs {
		_ = in.Close() // it is closed already if the launcher has exited
	}
}

// Exited is closed when all launchers have exited and all handlers have returned.
func (g *Group) Exited() <-chan struct{} { return g.exited }

// Stop closes the input, and kills the launchers that still run after the grace period. It does not wait for a process
// that survives SIGKILL, such as one that hangs in a stopped mount, so handlers may still be called afterwards.
func (g *Group) Stop(grace time.Duration) {
	g.CloseInput()
	pause.Until(context.Background(), grace, g.exited)
	g.kill()
	pause.Until(context.Background(), killDelay+time.Second, g.exited)
}
