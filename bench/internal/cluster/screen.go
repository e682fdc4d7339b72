package cluster

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"rfs/bench/internal/cluster/crew"
	"rfs/internal/cli"
)

// logEvery is how often the progress of a long phase is printed if the output is not a terminal.
const logEvery = 10 * time.Second

// A screen prints log lines. On a terminal it also keeps a progress line below them.
type screen struct {
	mu       sync.Mutex
	out      io.Writer
	terminal *os.File
}

func newScreen(out io.Writer) *screen {
	s := &screen{out: out, terminal: cli.Terminal(out)}
	if os.Getenv("TERM") == "dumb" {
		s.terminal = nil
	}
	return s
}

func (s *screen) say(line string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.status("")
	fmt.Fprintln(s.out, line)
}

func (s *screen) clear() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.status("")
}

// status replaces the last line of a terminal. The caller holds mu.
func (s *screen) status(line string) {
	if s.terminal == nil {
		return
	}
	runes := []rune(cli.Name(line))
	if size, err := unix.IoctlGetWinsize(int(s.terminal.Fd()), unix.TIOCGWINSZ); err == nil && size.Col > 1 {
		runes = runes[:min(len(runes), int(size.Col)-1)]
	}
	fmt.Fprintf(s.terminal, "\r\x1b[K%s", string(runes))
}

// watch returns the watcher of an order.
func (s *screen) watch(what string, nodes int) crew.Watcher {
	start := time.Now()
	logged := start
	return func(done crew.Progress, waiting []string) {
		line := fmt.Sprintf("%s: %.0f s", what, time.Since(start).Seconds())
		if done.Bytes > 0 {
			line += ", " + cli.Bytes(done.Bytes)
		}
		if done.Ops > 0 {
			line += fmt.Sprintf(", %d operations", done.Ops)
		}
		if n := len(waiting); n < nodes {
			line += fmt.Sprintf("; waiting for %d of %d nodes: %s", n, nodes, strings.Join(waiting[:min(n, 5)], " "))
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.status(line); s.terminal == nil && time.Since(logged) >= logEvery {
			fmt.Fprintln(s.out, line)
			logged = time.Now()
		}
	}
}
