package twin

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// generatePower only makes files, clones them and appends to them, so that each byte of a file has one right value.
func generatePower(g *generator) {
	dir := g.newDir(".")
	write := func() (names []string) {
		for range 5 + g.IntN(10) {
			names = append(names, g.newFile(dir))
			g.add("append", names[len(names)-1], pick(g, 1+g.IntN(5000), g.size()), g.next())
		}
		for range g.IntN(3) {
			source, clone := pick(g, names...), g.newFile(dir)
			g.add("append", source, stripe/2+g.size(), g.next())
			g.add("clone", source, 0, clone, 0, 8*stripe)
			if names = append(names, clone); g.oneIn(2) {
				g.add("append", pick(g, source, clone), 1+g.size(), g.next())
			}
		}
		return names
	}
	for range 1 + g.IntN(2) {
		g.who = pick(g, "a", "b")
		names, who := write(), pick(g, g.who, "c")
		for _, f := range names {
			g.addFor(who, "sync", f)
		}
		if g.oneIn(3) {
			g.snapshot()
		}
	}
	if g.oneIn(2) {
		for range 8 {
			g.add("append", g.file(), 1+g.IntN(100), g.next())
		}
	}
	if g.oneIn(2) {
		write()
		g.addFor("c", "list", dir)
	}
	if g.oneIn(3) {
		g.snapshot()
		g.add("append", g.file(), 1+g.size(), g.next())
	}
	g.addFor(judge, "cut", pick(g, "servers", "all"))
}

// untilPowerCut takes steps by turns until the power fails for the servers, or for all machines.
func (r *run) untilPowerCut(steps []Step) error {
	synced := map[string]int{} // the length of each file at its last fsync
	for i, s := range steps {
		if isOfSnapshots(s) {
			if err := r.snapshotStep(s, nil); err != nil {
				return err
			}
			continue
		}
		if s.Who == judge {
			return r.powerCut(s.Args[0] == "all", synced)
		}
		got, _, err := r.takeBoth(i, s)
		if err != nil {
			return err
		}
		if (s.Call == "sync" || s.Call == "putsync") && got.Errno == "" {
			st, err := os.Stat(filepath.Join(r.twinDir(), s.Args[0]))
			if err != nil {
				return err
			}
			synced[s.Args[0]] = int(st.Size())
		}
	}
	return r.compareTrees()
}

func (r *run) powerCut(all bool, synced map[string]int) error {
	var failing []*mount
	if all {
		failing = r.allMounts()
	}
	if err := r.site.cutPower(failing); err != nil {
		return err
	}
	r.watchdog.Reset(patience)
	written, err := readTree(r.twinDir())
	if err != nil {
		return err
	}
	dir, err := r.dir(newMount)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(written)) {
		if written[name].stat.Mode&unix.S_IFMT != unix.S_IFREG {
			continue
		}
		got, err := os.ReadFile(filepath.Join(dir, name))
		least, isSynced := synced[name]
		if err := checkSurvivor(name, got, err, written[name].bytes, least, isSynced); err != nil {
			return err
		}
	}
	return nil
}

// checkSurvivor judges what a read of a file gave. Behind what was synced, the file may be shorter, or reading may fail.
func checkSurvivor(name string, got []byte, err error, written []byte, least int, isSynced bool) error {
	switch {
	case isSynced && (errors.Is(err, fs.ErrNotExist) || !bytes.HasPrefix(got, written[:min(least, len(written))])):
		return differs("synced", "%s has %s (error: %v); %d bytes were synced", name, describe(got), err, least)
	case !bytes.HasPrefix(written, got):
		return differs("invented", "%s has %s, which nobody wrote", name, describe(got))
	case err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.EIO):
		return differs("unreadable", "%s: %v", name, err)
	}
	return nil
}
