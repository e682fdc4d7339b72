package harness

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"sync"
	"syscall"

	"rfs/internal/base/child"
	"rfs/internal/base/pause"
)

// A Server is a process that runs until it is stopped, such as rfsd or `rfs mount`. It also ends if this process is
// killed. Only the first call of Stop or Kill has an effect.
type Server struct {
	process *child.Process
	name    string
	log     string // path of the file with its output
	end     sync.Once
}

// startServer starts cmd with its output in a new file in dir.
func startServer(dir, name string, cmd *exec.Cmd) (*Server, error) {
	log, err := os.CreateTemp(dir, name+"-*.log")
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	p, err := child.Start(cmd)
	if err != nil {
		return nil, err
	}
	return &Server{process: p, name: name, log: log.Name()}, nil
}

// Pid returns the ID of the process.
func (s *Server) Pid() int { return s.process.Pid() }

// Output returns what the server has printed so far.
func (s *Server) Output() string {
	text, _ := os.ReadFile(s.log)
	return string(text)
}

// Await calls ready until it returns nil. It gives up after startLimit, or when the server exits.
func (s *Server) Await(ctx context.Context, ready func() error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		_ = pause.Await(ctx, s.process.Ended())
		cancel(errors.New("it has exited"))
	}()
	if err := retry(ctx, ready); err != nil {
		return fmt.Errorf("%s is not ready: %w", s.name, err)
	}
	return nil
}

// Stop shuts the server down. It is an error if the server had exited before.
func (s *Server) Stop() (err error) {
	s.end.Do(func() {
		if err = s.process.Stop(); err != nil {
			err = fmt.Errorf("%w; the output of %s:\n%s", err, s.name, s.Output())
		}
	})
	return err
}

// Kill ends the server as a crash would.
func (s *Server) Kill() {
	s.end.Do(func() {
		_ = syscall.Kill(s.Pid(), syscall.SIGKILL) // it may have exited
		<-s.process.Ended()
	})
}

// FreeAddress returns a TCP address on loopback that is not in use. Its host is random, because on 127.0.0.1 any
// outgoing connection could take the port before the server binds it.
func FreeAddress() (string, error) {
	l, err := net.Listen("tcp", fmt.Sprintf("127.1.%d.%d:0", rand.N(256), 1+rand.N(254)))
	if err != nil {
		return "", err
	}
	return l.Addr().String(), l.Close()
}
