package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"

	"github.com/vbauerster/mpb/v8"
	"github.com/vbauerster/mpb/v8/decor"

	"rfs/fsck"
	"rfs/internal/cli"
	"rfs/node"
)

// Exit codes of `rfs fsck`. As in fsck(8), the command exits with the sum of those that apply.
const (
	fsckRepaired   = 1
	fsckLeft       = 4
	FsckIncomplete = 8
)

// Fsck checks the cluster until ctx ends, and shows its progress on stderr. The context ask bounds only the first
// request, so that an unreachable cluster causes a timeout.
func Fsck(ctx, ask context.Context, cluster *node.Cluster, cfg fsck.Config, stderr io.Writer, quiet bool) (*FsckReport, error) {
	bars, err := prepareCheck(ask, cluster, &cfg, stderr, quiet)
	if err != nil {
		return nil, cli.WithCode(err, FsckIncomplete)
	}
	res, err := fsck.Run(ctx, cfg)
	bars.end()
	if errors.Is(err, context.Canceled) {
		if cfg.State != "" {
			fmt.Fprintf(stderr, "interrupted: run the same command again, and the check goes on from the state in %s\n", cfg.State)
		}
		return nil, err
	}
	if err != nil {
		return nil, cli.WithCode(fmt.Errorf("fsck: %w", err), FsckIncomplete)
	}
	return newFsckReport(ctx, cluster, res)
}

// prepareCheck connects cfg with the cluster, and with progress bars that the caller ends.
func prepareCheck(ctx context.Context, cl *node.Cluster, cfg *fsck.Config, stderr io.Writer, quiet bool) (*stages, error) {
	leader, err := cl.Meta.LeaderStatus(ctx)
	if err != nil {
		return nil, err
	}
	bars := &stages{bars: newBars(stderr, quiet), metadata: int64(leader.Inodes) * inodeBytes}
	cfg.Meta, cfg.Transport, cfg.Arena, cfg.Progress = cl.Meta, cl.Transport, cl.Arena, bars.show
	return bars, nil
}

// fsckFinding is a finding with human-readable text and target names.
type fsckFinding struct {
	fsck.Finding
	Targets []string `json:"targets,omitempty"` // node/target
	Text    string   `json:"text"`
	Remedy  string   `json:"remedy,omitempty"` // missing if it is repaired
}

// FsckReport is what `rfs fsck --json` prints.
type FsckReport struct {
	Inodes    int             `json:"inodes"`
	Stripes   int64           `json:"stripes"`
	Findings  []fsckFinding   `json:"findings"`
	More      int             `json:"more"` // findings that are not listed
	Unchecked []fsckUnchecked `json:"unchecked"`
	// UncheckedGroups lists the metadata groups that did not answer.
	UncheckedGroups []fsck.UncheckedGroup `json:"unchecked_groups,omitempty"`

	result *fsck.Result
}

type fsckUnchecked struct {
	Target string `json:"target"`
	Reason string `json:"reason"`
}

func newFsckReport(ctx context.Context, cl *node.Cluster, res *fsck.Result) (*FsckReport, error) {
	m, err := cl.Meta.Map(ctx, 0)
	if err != nil {
		return nil, cli.WithCode(err, FsckIncomplete)
	}
	r := &FsckReport{result: res, Inodes: res.Inodes, Stripes: res.Stripes, More: res.More, Findings: []fsckFinding{}, Unchecked: []fsckUnchecked{}}
	r.UncheckedGroups = res.UncheckedGroups
	label := targetLabels(m)
	for i := range res.Findings {
		f := fsckFinding{Finding: res.Findings[i], Text: res.Findings[i].String()}
		for _, id := range f.Finding.Targets {
			f.Targets = append(f.Targets, label(id))
		}
		if !f.Repaired {
			f.Remedy = f.Finding.Remedy()
		}
		r.Findings = append(r.Findings, f)
	}
	for _, u := range res.Unchecked {
		r.Unchecked = append(r.Unchecked, fsckUnchecked{label(u.Target), u.Reason})
	}
	return r, nil
}

// Show prints the findings with their remedies.
func (r *FsckReport) Show(w io.Writer, repair bool) {
	for i := range r.Findings {
		f := &r.Findings[i]
		file := cmp.Or(f.Path, "inode "+f.Inode.String())
		if f.Kind == fsck.WrongCount {
			file = "the whole file system"
		} else if f.Inode == 0 && f.Object != 0 {
			file = "no file"
		}
		switch {
		case f.Repaired:
			fmt.Fprintf(w, "%s: %s: repaired\n", file, f.Text)
		case repair && f.Problem != "":
			fmt.Fprintf(w, "%s: %s: not repaired: %s\n", file, f.Text, f.Problem)
		default:
			fmt.Fprintf(w, "%s: %s: %s\n", file, f.Text, f.Remedy)
		}
	}
	if r.More > 0 {
		fmt.Fprintf(w, "and %d more\n", r.More)
	}
	for _, u := range r.Unchecked {
		fmt.Fprintf(w, "target %s was not checked completely: %s\n", u.Target, u.Reason)
	}
	for _, u := range r.UncheckedGroups {
		fmt.Fprintf(w, "metadata group %d was not checked completely: %s\n", u.Group, u.Reason)
	}
	fmt.Fprintf(w, "checked %d files and directories, %d stripes\n", r.Inodes, r.Stripes)
}

// Err returns an error with the exit code of the result, or nil if the check was complete and found nothing wrong.
func (r *FsckReport) Err() error {
	res := r.result
	left := res.Left()
	code, parts := 0, []string(nil)
	add := func(c int, s string) { code, parts = code|c, append(parts, s) }
	if n := len(res.Findings) + res.More - left; n > 0 {
		add(fsckRepaired, fmt.Sprintf("errors repaired: %d", n))
	}
	if left > 0 {
		add(fsckLeft, fmt.Sprintf("errors left: %d", left))
	}
	if len(res.Unchecked) > 0 {
		add(FsckIncomplete, fmt.Sprintf("targets not checked completely: %d", len(res.Unchecked)))
	}
	if n := len(res.UncheckedGroups); n > 0 {
		add(FsckIncomplete, fmt.Sprintf("metadata groups not checked completely: %d", n))
	}
	if code == 0 {
		return nil
	}
	return cli.WithCode(errors.New("fsck: "+strings.Join(parts, "; ")), code)
}

// stages shows a progress bar for each stage of the check, if the output is a terminal.
type stages struct {
	mu   sync.Mutex
	bars *mpb.Progress // nil: no terminal
	bar  *mpb.Bar
	now  fsck.Stage

	metadata int64 // the approximate size of the metadata in bytes
}

func (s *stages) show(now fsck.Stage, done, total int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bars == nil {
		return
	}
	if now != s.now {
		s.finish()
		s.now = now
		count := decor.CountersNoUnit("%d / %d")
		if now == fsck.ReadingNames {
			total, count = s.metadata, decor.CountersKibiByte("% .1f / % .1f")
		}
		s.bar = s.bars.AddBar(total, mpb.PrependDecorators(decor.Name(string(now)+" ")), mpb.AppendDecorators(count, decor.AverageETA(decor.ET_STYLE_GO, decor.WC{W: 8})))
	}
	s.bar.SetCurrent(done)
}

// finish ends the present bar. mu is held.
func (s *stages) finish() {
	if s.bar != nil {
		s.bar.Abort(false) // a completed bar stays complete
	}
}

func (s *stages) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bars != nil {
		s.finish()
		s.bars.Wait()
	}
}
