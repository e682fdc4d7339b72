package sim

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"rfs/placement"
	"rfs/test/internal/earlier"
)

// selectedReleases returns the number of -release, or else those of RFS_TEST_RELEASES.
func selectedReleases(t *testing.T) []int {
	if *bornFlag != 0 {
		return []int{*bornFlag}
	}
	numbers, err := earlier.Selected()
	if err != nil {
		t.Fatal(err)
	}
	return numbers
}

// addReleases adds the code of the selected releases to the binary of the seeds. It reports false if git lacks them.
func addReleases(t *testing.T, dir string, overlay map[string]string) bool {
	for _, n := range selectedReleases(t) {
		out, err := exec.CommandContext(t.Context(), "../../../scripts/released.sh", "source", fmt.Sprint(n)).Output()
		if exit := new(exec.ExitError); errors.As(err, &exit) && exit.ExitCode() == 3 && !earlier.Demanded(n) {
			t.Logf("clusters cannot begin with an earlier release: %s", exit.Stderr)
			return false
		}
		if err == nil {
			err = addRelease(earlier.Versions[n-1], strings.TrimSpace(string(out)), dir, overlay)
		}
		if err != nil {
			t.Fatalf("release %d: %v", n, err)
		}
	}
	return true
}

// addRelease adds the source in root as packages below this one, and the adapter, which starts it. All releases share the
// nouns of package rfs and the simulated disk.
func addRelease(v placement.Version, root, dir string, overlay map[string]string) error {
	name := fmt.Sprint("released", v)
	here, err := os.Getwd()
	if err != nil {
		return err
	}
	add := func(from, rel, as string, rename *strings.Replacer) error {
		src, err := os.ReadFile(from)
		if err != nil {
			return err
		}
		text := string(src)
		for _, e := range releasedEdits[v] {
			if e.file == rel {
				if strings.Count(text, e.old) != 1 {
					return fmt.Errorf("%s has no single %q", rel, e.old)
				}
				text = strings.Replace(text, e.old, e.new, 1)
			}
		}
		to := filepath.Join(dir, as)
		overlay[filepath.Join(here, as)] = to
		return errors.Join(os.MkdirAll(filepath.Dir(to), 0o700), os.WriteFile(to, []byte(rename.Replace(text)), 0o600))
	}
	if err := add(adapter, adapter, name+".go", strings.NewReplacer("releasedVersion", fmt.Sprint(v), "released", name)); err != nil {
		return err
	}
	moved := strings.NewReplacer(`"rfs/internal/vfs"`, `"rfs/internal/vfs"`, `"rfs/`, `"rfs/test/internal/sim/`+name+`/`)
	return filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		rel, _ := filepath.Rel(root, path)
		if err != nil || d.IsDir() || !strings.HasSuffix(rel, ".go") || strings.HasSuffix(rel, "_test.go") {
			return err
		}
		if rel == "internal/base/crc/three_amd64.go" { // see withoutAssembly
			return nil
		}
		return add(path, rel, filepath.Join(name, rel), moved)
	})
}

const adapter = "testdata/released.go"

// releasedEdits change lines of a release that a simulation cannot run as they are, or whose known faults would hide others. In the first:
//
//	client/read.go       a read that rebuilds two shards may take overlays of one for a part of the base, and return wrong bytes
//	transport/tcp        a server ends its links in the order of a map, which is that of addresses: here in the order in which they came,
//	                     as today's does, so that a seed replays
//	raftmeta/cleaner.go  while a replica hands the leadership over, the cleaner's command is refused, and it does the same work again without
//	                     a pause: simulated time would stand still, and the hand-over never end
//	server/stripe        a RETAG takes a version away that a leader is completing, and a read gets older bytes; in the second release, too
//
// In the second:
//
//	server/target.go     background work pauses at multiples of 4 s from the real time at which the process began: here from the
//	                     beginning of the bubble, so that a seed replays
var releasedEdits = map[placement.Version][]releasedEdit{placement.Version1: {
	keepPromised,
	{"client/read.go", "			pc.state = pieceRead\n			if pc.corrupt {\n", "			pc.state, pc.reply = pieceRead, wire.ReadReply{}\n			if pc.corrupt {\n"},
	{"transport/tcp/server.go", "	links   map[*link]struct{}\n", "	links   map[*link]int\n	came    int\n"},
	{"transport/tcp/server.go", "h: h, links: map[*link]struct{}{}", "h: h, links: map[*link]int{}"},
	{"transport/tcp/server.go", "	if !s.closing {\n		s.links[l] = struct{}{}\n", "	if !s.closing {\n		s.came++\n		s.links[l] = s.came\n"},
	{"transport/tcp/server.go", "	links := make([]*link, 0, len(s.links))\n	for l := range s.links {\n		links = append(links, l)\n	}\n",
		"	links := slices.SortedFunc(maps.Keys(s.links), func(a, b *link) int { return s.links[a] - s.links[b] })\n"},
	{"raftmeta/cleaner.go", "		c.l.r.order(c.l.ctx, &metapb.Command{Op: &metapb.Command_Purged{Purged: op}})\n	}\n	return more\n",
		"		more = c.l.r.order(c.l.ctx, &metapb.Command{Op: &metapb.Command_Purged{Purged: op}}).GetStatus() == 0 && more\n	}\n	return more\n"},
}, placement.Version2: append([]releasedEdit{
	keepPromised,
	{"server/target.go", "var started = time.Now()", "var started = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)"},
}, laterSettings...), placement.Version6: laterSettings,
	placement.Version8: slices.Concat(laterSettings, groupSettings, withoutAssembly),
}

// withoutAssembly selects the portable checksums. The assembler cannot run in a folder that only an overlay has.
var withoutAssembly = []releasedEdit{{"internal/base/crc/three_other.go", "//go:build !amd64\n", ""}}

// groupSettings let a release host further groups, and make borders.
var groupSettings = []releasedEdit{
	{adapter, `"net"`, `"net"; "slices"`},
	{adapter, `Dir: "meta",`, `Dir: "meta", First: r.metaAddrs(), Join: slices.Index(r.metas, d) >= replicas,`},
	{adapter, "MknodSpec{Mode:", "MknodSpec{UID: spec.UID, Birth: releasedattr.Birth(spec.Birth), Mode:"},
}

// laterSettings give a release the settings that today's daemons have here, and that release 0.1 lacks.
var laterSettings = []releasedEdit{
	{adapter, "LogBytes: r.logBytes", "LogBytes: r.logBytes, RebuildAfter: rebuildAfter, PackRest: packRest"},
	{adapter, "	releasedmeta \"", "	releasedattr \"rfs/test/internal/sim/released/raftmeta/attr\"\n	releasedmeta \""},
	{adapter, "		return &released{", "		releasedattr.Slack = releasedattr.Quota(attr.Slack)\n		return &released{"},
}

type releasedEdit struct{ file, old, new string }

var keepPromised = releasedEdit{"server/stripe/admit.go", "	case !highest.Less(next):\n", "	case highest.Less(next) && !floor.Less(old.Tag):\n		return Gone, highest\n	case !highest.Less(next):\n"}

func testReleases(t *testing.T, bin string, hasReleased bool) {
	for _, n := range selectedReleases(t) {
		t.Run(fmt.Sprint("release ", n), func(t *testing.T) { testMixed(t, bin, n, hasReleased) })
	}
}

// testMixed runs clusters that begin with an earlier release.
func testMixed(t *testing.T, bin string, release int, hasReleased bool) {
	if !hasReleased {
		t.Skip("git does not have the earlier releases")
	}
	born := fmt.Sprint("-release=", release)
	testReplay(t, bin, born)
	testAll(t, bin, (*seedsFlag+7)/8, born)
}
