package admin

import (
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/vbauerster/mpb/v8"
	"github.com/vbauerster/mpb/v8/decor"

	"rfs/internal/cli"
	"rfs/internal/tree/hashtree"
)

// Progress shows one bar for a whole command if the output is a terminal.
type Progress struct {
	out         io.Writer
	things      string // the name of what is counted, such as "files"
	bars        *mpb.Progress
	bar         *mpb.Bar
	files, done atomic.Int64
	bytes, all  atomic.Int64
	note        func() string // optional text after the bar
	printing    sync.Mutex
}

// NewProgress returns a Progress that counts things, such as "files", and their bytes.
func NewProgress(out io.Writer, things string, quiet bool) *Progress {
	return &Progress{out: out, things: things, bars: newBars(out, quiet)}
}

// newBars returns nil unless out is a terminal and bars are wanted.
func newBars(out io.Writer, quiet bool) *mpb.Progress {
	if f := cli.Terminal(out); f != nil && !quiet {
		return mpb.New(mpb.WithOutput(f), mpb.WithWidth(40))
	}
	return nil
}

// Planned adds to the total amount of work. Once the first call has returned, it is safe for concurrent use.
func (p *Progress) Planned(files int, bytes int64) {
	p.files.Add(int64(files))
	if p.all.Add(bytes); p.bars == nil {
		return
	} else if p.bar == nil {
		p.addBar()
	}
	p.bar.SetTotal(max(p.all.Load(), 1), false)
}

func (p *Progress) addBar() {
	p.bar = p.bars.AddBar(0,
		mpb.PrependDecorators(decor.Any(func(decor.Statistics) string {
			return fmt.Sprintf("%d/%d %s ", p.done.Load(), p.files.Load(), p.things)
		})),
		mpb.AppendDecorators(decor.CountersKibiByte("% .1f / % .1f"), decor.AverageSpeed(decor.SizeB1024(0), "  % .1f"),
			decor.AverageETA(decor.ET_STYLE_GO, decor.WC{W: 8}), decor.Any(func(decor.Statistics) string {
				if p.note == nil {
					return ""
				}
				return "  " + p.note()
			})))
}

// Moved adds work that is done.
func (p *Progress) Moved(files int, bytes int64) {
	p.done.Add(int64(files))
	n := p.bytes.Add(bytes)
	if p.bar != nil {
		p.bar.SetCurrent(n)
	}
}

// Skipped names a file that is not copied, and says what kind it is.
func (p *Progress) Skipped(path, kind string) { p.Printf("%s is %s: not copied", cli.Name(path), kind) }

// PassedOver prints that a path is neither copied nor removed, and why.
func (p *Progress) PassedOver(path, why string) {
	p.Printf("%s is %s: passed over", cli.Name(path), why)
}

// Dropped prints that the destination does not support an extended attribute.
func (p *Progress) Dropped(path, attribute string) {
	p.Printf("the destination does not take the attribute %s: %s and others are copied without it", cli.Name(attribute), cli.Name(path))
}

// Printf prints a line above the bar.
func (p *Progress) Printf(format string, args ...any) {
	p.printing.Lock()
	defer p.printing.Unlock()
	if p.bars != nil {
		fmt.Fprintf(p.bars, format+"\n", args...)
	} else {
		fmt.Fprintf(p.out, format+"\n", args...)
	}
}

// End completes the bar, or leaves it as it is after an error.
func (p *Progress) End(err error) {
	if p.bars == nil {
		return
	}
	if p.bar != nil {
		if err != nil {
			p.bar.Abort(false)
		} else {
			p.bar.SetTotal(-1, true)
		}
	}
	p.bars.Wait()
}

// setDone moves the bar to done of total bytes.
func (p *Progress) setDone(done, total int64) {
	if p.bars != nil && p.bar == nil {
		p.Planned(1, total)
	}
	if p.bar != nil {
		p.bar.SetCurrent(done)
	}
}

// A Counter shows a running count if the output is a terminal. Its line is erased at the end.
type Counter struct {
	bars *mpb.Progress
	bar  *mpb.Bar
}

// NewCounter returns a Counter of things, such as "names scanned".
func NewCounter(out io.Writer, things string, quiet bool) *Counter {
	c := &Counter{bars: newBars(out, quiet)}
	c.Begin(things, 0)
	return c
}

// Begin resets the Counter to count other things. total is their number, if that is known.
func (c *Counter) Begin(things string, total int64) {
	if c.bars == nil {
		return
	}
	if c.bar != nil {
		c.bar.Abort(true)
	}
	c.bar = c.bars.AddSpinner(0, mpb.BarWidth(1), mpb.AppendDecorators(decor.Any(func(s decor.Statistics) string {
		if total > 0 {
			return fmt.Sprintf("%d/%d %s", s.Current, total, things)
		}
		return fmt.Sprintf("%d %s", s.Current, things)
	})))
}

// Add counts n more.
func (c *Counter) Add(n int64) {
	if c.bar != nil {
		c.bar.IncrInt64(n)
	}
}

// End removes the line. Further calls do nothing.
func (c *Counter) End() {
	if c.bar != nil {
		c.bar.Abort(true)
		c.bars.Wait()
	}
	*c = Counter{}
}

// A tally is a Counter of names and bytes. It is safe to add to it after it has ended.
type tally struct {
	line         Counter
	names, bytes atomic.Int64
}

func newTally(out io.Writer, quiet bool) *tally {
	t := &tally{line: Counter{bars: newBars(out, quiet)}}
	if t.line.bars != nil {
		t.line.bar = t.line.bars.AddSpinner(0, mpb.BarWidth(1), mpb.AppendDecorators(decor.Any(func(decor.Statistics) string { return t.String() })))
	}
	return t
}

func (t *tally) String() string {
	return fmt.Sprintf("%d listed, %s hashed", t.names.Load(), cli.Bytes(t.bytes.Load()))
}

func (t *tally) add(c hashtree.Counts) {
	t.names.Add(c.Names)
	t.bytes.Add(c.Read)
}

func (t *tally) end() { t.line.End() }
