package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"rfs/fsck"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/placement"
)

// A Loss is what `rfs target lost --json` prints.
type Loss struct {
	Target string   `json:"target"`
	Slots  int      `json:"slots"` // of which the target may have the last synced bytes
	Files  []string `json:"files"` // with bytes in these slots: a path, or "inode N"
	More   int      `json:"more"`  // files that are not listed
	// UncheckedGroups lists the metadata groups whose files are missing here.
	UncheckedGroups []fsck.UncheckedGroup `json:"unchecked_groups,omitempty"`
	Declared        bool                  `json:"declared"`
}

// CostOfLoss returns what it would cost to declare a target lost. It shows its progress on stderr.
func CostOfLoss(ctx context.Context, cl *node.Cluster, m *placement.Map, t *placement.Target, cfg fsck.Config,
	stderr io.Writer, quiet bool,
) (*Loss, error) {
	if _, err := placement.DeclareLost(m, t.ID); err != nil {
		return nil, err
	}
	l := &Loss{Target: m.TargetNames()[t.ID], Files: []string{}, Declared: t.Lost}
	for i := range m.Pools {
		for j := range m.Pools[i].Slots {
			if m.Needs(&m.Pools[i], &m.Pools[i].Slots[j], t.ID) {
				l.Slots++
			}
		}
	}
	if l.Slots == 0 {
		return l, nil
	}
	bars, err := prepareCheck(ctx, cl, &cfg, stderr, quiet)
	if err != nil {
		return nil, err
	}
	res, err := fsck.CostOfLoss(ctx, cfg, t.ID)
	if bars.end(); err != nil {
		return nil, err
	}
	for _, f := range res.Findings {
		l.Files = append(l.Files, cmp.Or(f.Path, "inode "+f.Inode.String()))
	}
	slices.Sort(l.Files)
	l.More, l.UncheckedGroups = res.More, res.UncheckedGroups
	return l, nil
}

// AcceptLoss ends the alarm about the files that the report has listed. The doubtful ones then count as errors no more.
func (r *FsckReport) AcceptLoss(ctx context.Context, cl *node.Cluster, stderr io.Writer) error {
	if len(r.UncheckedGroups) > 0 {
		fmt.Fprintln(stderr, "the loss is not accepted, because the files of some metadata groups were not listed")
		return nil
	}
	// Only a forfeited slot takes overwrites and the stripes of sparse files back.
	if i := slices.IndexFunc(r.result.Findings, func(f fsck.Finding) bool { return f.Restorable() }); i >= 0 {
		remedy := cmp.Or(r.result.Findings[i].Problem, "add --repair")
		fmt.Fprintln(stderr, "the loss is not accepted, because lost bytes can still be restored:", remedy)
		return nil
	}
	for _, u := range r.result.Unchecked {
		if cl.Meta.CachedMap().IsUp(u.Target) && u.MayHideRestorable() {
			fmt.Fprintf(stderr, "the loss is not accepted until target %v can be checked: %s\n", u.Target, u.Reason)
			return nil
		}
	}
	if err := cl.Meta.AcceptLoss(ctx); err != nil {
		return cli.WithCode(err, FsckIncomplete)
	}
	r.result.Findings = slices.DeleteFunc(r.result.Findings, func(f fsck.Finding) bool { return f.Kind == fsck.Doubtful })
	fmt.Fprintln(stderr, "the loss is accepted: it raises no alarm any more, but reads of the lost bytes still fail")
	return nil
}

// ShowLoss prints the files, and what has happened to the target.
func ShowLoss(w io.Writer, l *Loss) {
	for _, f := range l.Files {
		fmt.Fprintln(w, cli.Name(f))
	}
	if l.More > 0 {
		fmt.Fprintf(w, "and %d more\n", l.More)
	}
	for _, u := range l.UncheckedGroups {
		fmt.Fprintf(w, "the files of metadata group %d are not listed: %s\n", u.Group, u.Reason)
	}
	if l.Slots > 0 {
		fmt.Fprintf(w, "slots that wait for target %s: %d; files that may lose synced bytes without it: %d\n",
			l.Target, l.Slots, len(l.Files)+l.More)
	} else {
		fmt.Fprintf(w, "no file loses synced bytes without target %s\n", l.Target)
	}
	if l.Declared {
		fmt.Fprintf(w, "target %s is declared lost: `rfs status` shows the rebuild\n", l.Target)
	}
}
