package crew

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/agent"
	"rfs/internal/cli"
)

// echo answers with its name and the order. It fails if the order is "fail", and waits if it is "wait".
type echo struct {
	node   string
	closed *atomic.Int64
}

func (e echo) Do(ctx context.Context, order string) (any, error) {
	switch order {
	case "fail":
		return nil, rfs.ErrCorrupt
	case "wait":
		<-ctx.Done()
	}
	return e.node + order, nil
}

func (e echo) Progress() Progress { return Progress{Ops: 1} }
func (e echo) Close() error       { e.closed.Add(1); return nil }

// likeSrun gives the input to the workers of all nodes, and merges their lines. A worker falls silent when its node is
// in mute.
func likeSrun(t *testing.T, nodes []string, closed *atomic.Int64, mute *sync.Map) agent.Launcher {
	return agent.Simulated(nodes, func(in io.Reader, out, log io.Writer, _ <-chan struct{}) error {
		var workers sync.WaitGroup
		var inputs []io.Writer
		for _, node := range nodes {
			r, w := io.Pipe()
			inputs = append(inputs, w)
			workers.Go(func() { Serve(context.Background(), node, r, lineWriter{t, node, out, mute}, echo{node, closed}) })
		}
		fmt.Fprintln(log, "srun: step created")
		io.Copy(io.MultiWriter(inputs...), in)
		for _, w := range inputs {
			w.(io.Closer).Close()
		}
		workers.Wait()
		return nil
	})
}

type lineWriter struct {
	t    *testing.T
	node string
	out  io.Writer
	mute *sync.Map
}

func (w lineWriter) Write(b []byte) (int, error) {
	if len(b) > 1024 {
		w.t.Errorf("a line of %d bytes", len(b))
	}
	if _, mute := w.mute.Load(w.node); mute {
		return len(b), nil
	}
	return w.out.Write(b)
}

func names(n int) (nodes []string) {
	for i := range n {
		nodes = append(nodes, fmt.Sprint("n", i))
	}
	return nodes
}

func unwatched(Progress, []string) {}

func TestAThousandWorkersAnswerThroughOneProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var closed atomic.Int64
		var logged []string
		nodes := names(1000)
		c := Start([]agent.Launcher{likeSrun(t, nodes, &closed, new(sync.Map))}, func(line string) { logged = append(logged, line) })
		order := strings.Repeat("é rfs-bench n1 . \n", 50)
		answers, err := Ask[string](t.Context(), c, order, unwatched)
		if err != nil || !slices.EqualFunc(answers, nodes, func(a, node string) bool { return a == node+order }) {
			t.Errorf("%d answers, %v", len(answers), err)
		}
		if _, err = Ask[string](t.Context(), c, "fail", unwatched); cli.ExitCode(err) != cli.ExitCorrupt || !strings.Contains(err.Error(), "1000 nodes") || errors.Is(err, ErrGone) {
			t.Errorf("all fail: %v", err)
		}
		if cleaned, err := c.End(unwatched); !cleaned || err != nil || closed.Load() != 1000 {
			t.Errorf("cleaned: %v, %v; %d closed", cleaned, err, closed.Load())
		}
		if !slices.Equal(logged, []string{"srun: step created"}) {
			t.Errorf("logged %q", logged)
		}
	})
}

func TestASilentWorkerIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var closed atomic.Int64
		var mute sync.Map
		c := Start([]agent.Launcher{likeSrun(t, names(3), &closed, &mute)}, func(string) {})
		time.AfterFunc(5*time.Minute, func() { mute.Store("n1", true) })
		var seen Progress
		_, err := Ask[string](t.Context(), c, "wait", func(done Progress, _ []string) { seen = done })
		if !errors.Is(err, ErrGone) || !strings.HasPrefix(err.Error(), "n1: ") || seen.Ops != 3 {
			t.Errorf("%v, after %+v", err, seen)
		}
		if cleaned, err := c.End(unwatched); !cleaned || err != nil || closed.Load() != 3 {
			t.Errorf("cleaned: %v, %v; %d closed", cleaned, err, closed.Load())
		}
	})
}

// Each process prints some lines, and then only waits to be killed or ends.
func TestWorkersThatNeverAnswer(t *testing.T) {
	for _, tt := range []struct {
		prints, want string
		ends         bool
	}{
		{"bash: rfs-bench: command not found\n", "exit status 127", true},
		{"srun: error: n0: task 0: Killed\n", "Killed", false},
		{"Welcome!rfs-bench n0 . {]\r\n", "garbled", false},
		{"", "does not answer", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := Start([]agent.Launcher{agent.Simulated(names(1), func(in io.Reader, out, _ io.Writer, kill <-chan struct{}) error {
				bufio.NewReader(in).ReadString('\n')
				if fmt.Fprint(out, tt.prints); !tt.ends {
					<-kill
				}
				return errors.New("exit status 127")
			})}, func(string) {})
			if _, err := Ask[string](t.Context(), c, "", unwatched); !errors.Is(err, ErrGone) || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%q: %v", tt.prints, err)
			}
			if cleaned, _ := c.End(unwatched); cleaned {
				t.Errorf("%q: it has not cleaned up", tt.prints)
			}
		})
	}
}
