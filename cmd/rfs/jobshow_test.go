package main

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"rfs/client"
	"rfs/cmd/internal/admin"
	"rfs/mount/mounttest"
	"rfs/raftmeta/attr"
)

// A client of the whole file system works in two spaces, and each job hears of its own bytes.
func TestJobShowTellsOfWaste(t *testing.T) {
	s, d := newStory(t, smallCluster)
	ctx := t.Context()
	fs, err := admin.Open(ctx, d.ClientConfig(), new(options).logger())
	mounttest.Check(t, err)
	const size = 1 << 20
	for job, read := range map[string]struct{ calls, bytes int }{"whole": {1, size}, "picky": {2100, 2}} {
		s.must("job", "create", job, "--owner", "0:0")
		f, err := fs.CreatePath(ctx, "/jobs/"+job+"/f", attr.CreateSpec{Mode: 0o644}, client.OpenRead|client.OpenWrite|client.OpenDirect)
		mounttest.Check(t, err)
		_, err = f.WriteAt(ctx, []byte(strings.Repeat("x", size)), 0)
		mounttest.Check(t, errors.Join(err, f.Sync(ctx)))
		for i := range read.calls {
			_, err := f.ReadAt(ctx, make([]byte, read.bytes), int64(max(i*97%256*4096-1, 0))) // in two blocks
			mounttest.Check(t, err)
		}
		mounttest.Check(t, f.Close(ctx))
	}
	s.until("the job is told", func() bool {
		s.must("job", "top") // clients report at once
		var whole []attr.JobSpace
		mounttest.Check(t, json.Unmarshal([]byte(s.must("job", "show", "whole", "--json")), &whole))
		return whole[0].Flow == attr.Flow{Reads: 1, Read: size, Fetched: size, Writes: 1, Written: size, Stored: size} &&
			strings.Contains(s.must("job", "show", "picky"), "times what it reads")
	})
	if out := s.must("job", "show", "whole"); strings.Contains(out, " times") {
		t.Errorf("needless advice: %s", out)
	}
	mounttest.Check(t, fs.End())
}

// A node dies with the directory of its job. The end of the job waits for that lease, though it outlasts the default timeout.
func TestJobEndOutlastsADeadNode(t *testing.T) {
	o := smallCluster
	o.SessionLease = admin.AskTimeout + 8*time.Second // a third of it may have passed when the node dies
	runAsUsersOn(t, o, `
admin job create 7 --owner 0:0
/mnt/rfs --config "$CONFIG" mount all & node=$!
trap 'kill -KILL $node' EXIT
until mountpoint -q all; do kill -0 $node; done
touch all/jobs/7/{1..30}; kill -STOP $node
admin job end 7
says 4 '*' admin stat :/jobs/7
`)
}
