package admin

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/gdamore/tcell/v2"
	wrap "github.com/jedib0t/go-pretty/v6/text"

	"rfs/internal/base/pause"
	"rfs/internal/cli"
	"rfs/internal/observe/overview"
)

// topScreen is `rfs top` in a terminal.
type topScreen struct {
	tcell.Screen
	last  *overview.Overview // nil before the first answer
	err   error              // the error of the last query
	since time.Time          // when the last answer came
	by    TopOrder
	first int // the index of the first visible line
}

type topAnswer struct {
	overview.Overview
	err error
}

// If an answer takes longer than lateAnswer, the screen warns that its figures are old.
const lateAnswer = 2 * time.Second

// RunTop calls ask at the given interval and shows the result on the screen, until the user quits or ctx ends. It
// keeps running if the cluster does not answer.
func RunTop(ctx context.Context, screen tcell.Screen, by TopOrder, every time.Duration, ask func(context.Context) (overview.Overview, error)) {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers, events := make(chan topAnswer), make(chan tcell.Event)
	running.Go(func() { screen.ChannelEvents(events, ctx.Done()) })
	running.Go(func() {
		for again := true; again; again = pause.For(ctx, every) {
			o, err := ask(ctx)
			select {
			case answers <- topAnswer{o, err}:
			case <-ctx.Done():
			}
		}
	})
	clock := time.NewTicker(time.Second)
	defer clock.Stop()
	for s := (topScreen{Screen: screen, by: by, since: time.Now()}); ; {
		s.draw(every + lateAnswer)
		select {
		case <-clock.C:
		case a := <-answers:
			if s.err = a.err; a.err == nil {
				s.last, s.since = &a.Overview, time.Now()
			}
		case e, open := <-events:
			if key, ok := e.(*tcell.EventKey); !open || ok && !s.press(key) {
				return
			}
		}
	}
}

// press handles a key press. It returns false if the key quits.
func (s *topScreen) press(key *tcell.EventKey) bool {
	_, height := s.Size()
	switch k, r := key.Key(), key.Rune(); {
	case k == tcell.KeyCtrlC || k == tcell.KeyCtrlBackslash || k == tcell.KeyEscape || k == tcell.KeyRune && r == 'q':
		return false
	case k == tcell.KeyRune && r == 's':
		s.by = TopOrders[(slices.Index(TopOrders, s.by)+1)%len(TopOrders)]
	case k == tcell.KeyCtrlZ && s.Suspend() == nil:
		_ = syscall.Kill(os.Getpid(), syscall.SIGTSTP) // returns when the shell resumes the process
		return s.Resume() == nil
	case k == tcell.KeyCtrlL:
		s.Sync()
	default:
		s.first += map[tcell.Key]int{tcell.KeyDown: 1, tcell.KeyUp: -1, tcell.KeyPgDn: height - 1, tcell.KeyPgUp: 1 - height, tcell.KeyHome: -s.first}[k]
	}
	return true
}

// draw shows the last answer. If that answer is older than late, it shows a warning above it.
func (s *topScreen) draw(late time.Duration) {
	width, height := s.Size()
	var text strings.Builder
	if age := time.Since(s.since); s.err != nil || age > late {
		fmt.Fprintf(&text, "critical: the metadata service has not answered for %v\n", age.Round(time.Second))
	}
	if s.err != nil {
		fmt.Fprintln(&text, wrap.WrapSoft(cli.Name(s.err.Error()), width))
	}
	if s.last != nil {
		ShowOverview(&text, s.last, s.by, width)
	}
	lines := strings.Split(strings.TrimSuffix(text.String(), "\n"), "\n")
	s.first = max(min(s.first, len(lines)-height+1), 0)
	s.Clear()
	for y, line := range lines[s.first:min(len(lines), max(s.first+height-1, s.first))] {
		s.PutStrStyled(0, y, line, styleOf(line))
	}
	s.PutStrStyled(0, height-1, fmt.Sprintf("%-*s", width, " q quits   s sorts (now by "+string(s.by)+")   arrows and page keys scroll"), tcell.StyleDefault.Reverse(true))
	s.Show()
}

// styleOf colours a problem by its severity.
func styleOf(line string) tcell.Style {
	start, _, _ := strings.Cut(line, ":")
	return tcell.StyleDefault.Foreground(map[string]tcell.Color{"critical": tcell.ColorRed, "warning": tcell.ColorOlive, "health": tcell.ColorGreen}[start])
}
