package admin

import (
	"bytes"
	"testing"

	"rfs/fsck"
	"rfs/internal/cli"
)

// The exit codes are those of fsck(8), and each finding says what helps.
func TestFsckReport(t *testing.T) {
	repaired := fsck.Finding{Kind: fsck.Degraded, Path: "/a", Stripes: 2, Repaired: true}
	left := fsck.Finding{Kind: fsck.Lost, Path: "/b", Stripes: 1, Offset: 4096}
	unchecked := []fsck.Unchecked{{Reason: "it is down"}}
	for _, c := range []struct {
		res  fsck.Result
		code int
	}{
		{fsck.Result{}, 0},
		{fsck.Result{Findings: []fsck.Finding{repaired}}, 1},
		{fsck.Result{Findings: []fsck.Finding{left}}, 4},
		{fsck.Result{Findings: []fsck.Finding{repaired, left}}, 5},
		{fsck.Result{Unchecked: unchecked}, 8},
		{fsck.Result{Findings: []fsck.Finding{left}, Unchecked: unchecked}, 12},
	} {
		if err := (&FsckReport{result: &c.res}).Err(); cli.ExitCode(err) != c.code {
			t.Errorf("%+v: exit code %d, want %d: %v", c.res, cli.ExitCode(err), c.code, err)
		}
	}
	var out bytes.Buffer
	r := &FsckReport{Inodes: 7, Stripes: 9, Unchecked: []fsckUnchecked{{"node1/t0", "it is down"}}}
	for _, f := range []fsck.Finding{repaired, left} {
		r.Findings = append(r.Findings, fsckFinding{Finding: f, Text: f.String(), Remedy: f.Remedy()})
	}
	r.Show(&out, true)
	const want = `/a: shards are missing in 2 stripes, and can be rebuilt: repaired
/b: 1 stripe cannot be read, from offset 4096 on: too few shards are left: restore the file from a backup, or remove it
target node1/t0 was not checked completely: it is down
checked 7 files and directories, 9 stripes
`
	if out.String() != want {
		t.Errorf("printed\n%s\nwant\n%s", &out, want)
	}
}
