package staging

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"rfs/internal/cli"
	"rfs/ondemand"
	"rfs/transfer"
)

// Results returns the stagings that copy the results of an on-demand cluster out of this host's mount. Each result
// has the form PATH=DESTINATION. It fails if any destination would disappear with the cluster.
func Results(state string, results, manifests []string) ([]transfer.Staging, error) {
	if slices.Equal(results, []string{""}) { // a script's unset variable means that there are no results
		results = nil
	}
	manifests = slices.DeleteFunc(manifests, func(m string) bool { return m == "" })
	if n := len(manifests); n > 0 && (n != len(results) || n != len(slices.Compact(slices.Sorted(slices.Values(manifests))))) {
		return nil, cli.Usage("--manifest: want one --manifest for each --stage-out, in their order and with a file of its own, or none")
	}
	if len(results) == 0 {
		return nil, nil
	}
	for _, manifest := range manifests {
		if err := transfer.RemoveManifest(manifest); err != nil {
			return nil, err
		}
	}
	if !ondemand.Running(state) {
		return nil, fmt.Errorf("no cluster %s was started on this host, or it has ended: nothing is copied", filepath.Base(state))
	}
	spec, err := ondemand.Read(state)
	if err != nil {
		return nil, err
	}
	space, devices := mountsHere(&spec)
	if space == "" { // otherwise the copy of an empty mount point would succeed
		return nil, fmt.Errorf("the cluster %s is not mounted on this host: nothing is copied; run `rfs job stage-out` on another node", spec.Name)
	}
	all := make([]transfer.Staging, len(results))
	for i, result := range results {
		path, to, ok := strings.Cut(result, "=")
		if !ok || path == "" || to == "" {
			return nil, cli.Usage("--stage-out %q: want PATH=DESTINATION, like results=/proj/run7", result)
		}
		if len(manifests) > 0 {
			all[i].Manifest = manifests[i]
		}
		if err := (Order{Job: spec.Name, Inside: path, Outside: to}).prepare(&all[i], space); err != nil {
			return nil, err
		}
		for _, place := range []string{to, all[i].Manifest} {
			if place != "" && !transfer.InS3(place) && slices.Contains(devices, deviceOf(place)) {
				return nil, cli.Usage("%s is in the file system that ends with the cluster: name a place outside of it", place)
			}
		}
	}
	if err := checkOverlap(all); err != nil {
		return nil, err
	}
	return all, nil
}

// mountsHere returns one of the cluster's mount points on this host ("" if there is none), and the device numbers of
// all its mounts here.
func mountsHere(spec *ondemand.Cluster) (point string, devices []uint64) {
	seen := map[string]bool{}
	for _, node := range spec.Nodes {
		dir := spec.MountOn(node)
		var st unix.Statfs_t
		if !seen[dir] && unix.Statfs(dir, &st) == nil && st.Type == unix.FUSE_SUPER_MAGIC && deviceOf(dir) != deviceOf(filepath.Dir(filepath.Clean(dir))) {
			point, devices = cmp.Or(point, dir), append(devices, deviceOf(dir))
		}
		seen[dir] = true
	}
	return point, devices
}

// deviceOf returns the device number of a path, or of its nearest existing ancestor.
func deviceOf(path string) uint64 {
	var st unix.Stat_t
	for unix.Stat(path, &st) != nil && filepath.Dir(path) != path {
		path = filepath.Dir(path)
	}
	return st.Dev
}

// checkOverlap returns an error if two stagings would write the same file. It ignores unreadable sources, which the
// stagings report themselves.
func checkOverlap(all []transfer.Staging) (overlap error) {
	if len(all) < 2 {
		return nil
	}
	sources := map[string]string{} // by destination
	for _, s := range all {
		to, top, walked := s.To, filepath.Dir(s.From), s.From
		if !transfer.InS3(to) {
			to, _ = filepath.Abs(to)
		}
		if info, err := os.Stat(s.From); err == nil && info.IsDir() {
			top, walked = s.From, s.From+"/" // the slash makes WalkDir follow a symbolic link
		}
		_ = filepath.WalkDir(walked, func(from string, e fs.DirEntry, _ error) error {
			if e == nil || e.IsDir() {
				return nil
			}
			copied := filepath.Join(to, strings.TrimPrefix(from, top))
			if other, ok := sources[copied]; ok && other != from {
				overlap = cli.Usage("%s and %s would both be copied to %s: give each --stage-out a destination of its own", cli.Name(other), cli.Name(from), cli.Name(copied))
				return fs.SkipAll
			}
			sources[copied] = from
			return nil
		})
	}
	return overlap
}
