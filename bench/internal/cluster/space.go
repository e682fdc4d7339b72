package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"rfs/bench/internal/cluster/load"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
)

const (
	// fillLimit is the share of the free space that a job may take. Other users go on writing, and a nearly full file
	// system is slower.
	fillLimit = 0.8
	// freeLimit is how long a job waits for the space of the previous job's files to be freed.
	freeLimit = 2 * time.Minute
)

// checkSpace says how much the run writes at most, and refuses it if a job does not fit.
func (r *run) checkSpace(context.Context) error {
	var allBytes, allFiles, mostBytes, mostFiles float64
	files := r.fileTurns()
	for i, t := range slices.Concat(files, r.scalingTurns()) {
		bytes, n := t.need(t.nodes * r.Ranks)
		times := 1.0
		if i < len(files) {
			times = float64(r.Repetitions)
		}
		allBytes, allFiles, mostBytes, mostFiles = allBytes+times*bytes, allFiles+times*n, max(mostBytes, bytes), max(mostFiles, n)
		for dir, s := range r.report.Systems {
			if err := r.fits(t, r.hosts[0].FileSystems[dir]); err != nil {
				return cli.Usage("%s: %w", s.Dir, err)
			}
		}
	}
	r.screen.say(fmt.Sprintf("%s with %s each.", cli.Count(len(r.Nodes), "node"), cli.Count(r.Ranks, "rank")))
	for dir, s := range r.report.Systems {
		if allFiles > 0 {
			r.screen.say(fmt.Sprintf("%s (%s) has %s free. The run writes up to %s and %.0f files there, and keeps up to %s and %.0f files at a time.",
				s.Dir, s.Type, cli.Bytes(r.hosts[0].FileSystems[dir].Bytes), size(allBytes), allFiles, size(mostBytes), mostFiles))
		}
	}
	return nil
}

func size(bytes float64) string { return cli.Bytes(int64(min(bytes, 1<<62))) }

// fits checks that the turn fits into the free space. Its error says which option to reduce.
func (r *run) fits(t turn, fs load.FileSystem) error {
	bytes, files := t.need(t.nodes * r.Ranks)
	if usable := fillLimit * float64(fs.Files); fs.Files >= 0 && files > usable {
		return fmt.Errorf("%s would make %.0f files, and there is room for %d: make --items smaller", t.set.Name, files, fs.Files)
	}
	usable := fillLimit * float64(fs.Bytes)
	if bytes <= usable {
		return nil
	}
	option, now := "--block-size %dm", r.Block>>20
	switch t.set.Name {
	case "ior-hard":
		option, now = "--segments %d", r.Segments
	case "mdtest-hard", "python":
		option, now = "--items %d", t.set.Count
	}
	remedy := "free some space"
	if most := int64(usable / bytes * float64(now)); most > 0 {
		remedy = "use fewer ranks, or at most " + fmt.Sprintf(option, most)
	}
	return fmt.Errorf("%s would write %s, and may take %.0f%% of the %s that are free: %s", t.set.Name, size(bytes), 100*fillLimit, cli.Bytes(fs.Bytes), remedy)
}

// awaitSpace waits until a turn fits. File systems free the space of removed files in the background.
func (r *run) awaitSpace(ctx context.Context, t turn, dir int) error {
	for end, said := time.Now().Add(freeLimit), false; ; said = true {
		list, err := ask[[]load.FileSystem](ctx, r, "looking at the free space", load.Order{Space: true})
		if err != nil {
			return err
		}
		if err = r.fits(t, list[0][dir]); err == nil || time.Now().After(end) {
			return err
		}
		if !said {
			r.screen.say("Waiting for the space of removed files.")
		}
		if !pause.For(ctx, time.Second) {
			return ctx.Err()
		}
	}
}
