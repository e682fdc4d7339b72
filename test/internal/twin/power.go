package twin

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
)

// generatePower only makes files, clones them and appends to them, so that each byte of a file has one right value. A PUT makes or replaces a whole file.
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
			f := g.file()
			for range pick(g, 1, 4) {
				g.add("append", f, 1+g.IntN(100), g.next())
			}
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
	g.putSome(dir, g.IntN(4))
	g.addFor(judge, "cut", pick(g, "servers", "all"))
	g.putSome(dir, pick(g, 0, 6))
}

// putSome puts up to n objects with different keys.
func (g *generator) putSome(dir string, n int) {
	keys := map[string]bool{}
	for range n {
		if key := pick(g, g.file(), g.newName(dir, "o"), g.newName(g.newName(dir, "i"), "o")); !keys[key] {
			keys[key] = true
			g.addFor(pick(g, "a", "b"), pick(g, "s3put", "s3put", "s3parts"), key, pick(g, 1+g.IntN(5000), g.size()), g.next())
		}
	}
}

// untilPowerCut runs the steps in turn until the power fails, for the servers or for all machines. The PUTs that
// follow the cut in the script are in flight at that moment: they start together, and the power fails when the first
// has returned.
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
			return r.powerCut(s.Args[0] == "all", synced, slices.DeleteFunc(slices.Clone(steps[i:]), func(s Step) bool { return !puts(s) || !r.site.hasS3 }))
		}
		got, _, err := r.takeBoth(i, s)
		if err != nil {
			return err
		}
		if (s.Call == "sync" || s.Call == "putsync" || puts(s) && r.site.hasS3) && got.Errno == "" {
			st, err := os.Stat(filepath.Join(r.twinDir(), s.Args[0]))
			if err != nil {
				return err
			}
			synced[s.Args[0]] = int(st.Size())
		}
	}
	return r.compareTrees()
}

// powerCut cuts the power, and judges the files on a mount that starts after the cut.
func (r *run) powerCut(all bool, synced map[string]int, underWay []Step) error {
	results, err := r.amid(underWay, func() error {
		if all {
			defer r.unmountAll()
			return r.site.cutPower(r.allMounts())
		}
		defer r.unmount(newMount) // it may have read a snapshot, and its cache could hide what the targets have lost
		return r.site.cutPower(nil)
	})
	if err != nil {
		return err
	}
	r.watchdog.Reset(patience)
	written, err := r.readTree(r.twinDir())
	if err != nil {
		return err
	}
	dir, err := r.dir(newMount)
	if err != nil {
		return err
	}
	for i, s := range underWay {
		key := s.Args[0]
		got, err := os.ReadFile(filepath.Join(dir, key))
		_, had := written[key]
		if results[i].Errno != "" {
			r.used["cut_in_"+s.Call]++
		}
		switch {
		case err == nil && bytes.Equal(got, data(s.num(1), s.num(2))):
			delete(written, key)
		case results[i].Errno == "" || !had && !errors.Is(err, fs.ErrNotExist):
			return differs("put", "%v gave %v, and the file has %s (error: %v)", s, results[i], describe(got), err)
		}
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

// amid sends steps to the gateways at once, and calls fail when the first has returned. It returns the results of all.
func (r *run) amid(steps []Step, fail func() error) ([]result, error) {
	for _, s := range steps {
		if _, err := r.client(s.Who); err != nil { // the gateway starts, and the key is made
			return nil, err
		}
	}
	var running sync.WaitGroup
	results, errs, returned := make([]result, len(steps)), make([]error, len(steps)), make(chan struct{}, len(steps))
	for i, s := range steps {
		running.Go(func() {
			results[i], errs[i] = r.send(s)
			returned <- struct{}{}
		})
	}
	if len(steps) > 0 {
		<-returned
	}
	err := fail()
	running.Wait()
	return results, errors.Join(err, errors.Join(errs...))
}

// checkSurvivor checks the result of reading a file after a power cut. The synced part must be intact. Beyond it the
// file may end early, or the read may fail.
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
