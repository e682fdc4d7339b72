package subtree

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A story is a trash, and the service that answers scans for one path of it. Its only live file is run/live.
type story struct {
	access.Service
	ghosts []Hit
}

// newStory reads removals, each as "SECOND PROCESS PATH". A directory ends with a slash. The word "own" may follow, and
// "idle" for a file that was last written long before.
func newStory(t *testing.T, text string) (s story) {
	for i, line := range strings.Split(strings.ReplaceAll(text, " rm ", fmt.Sprintf(" %d ", uint32(AnyRm))), ";") {
		h := Hit{Found: &metapb.Found{Numbers: []uint64{uint64(i + 1)}, Facts: &metapb.Facts{Mode: attr.TypeFile}}}
		if _, err := fmt.Sscan(line, &h.Time, &h.Process, &h.Path); err != nil {
			t.Fatal(err)
		}
		h.Time, h.Own = h.Time*int64(time.Second), strings.Contains(line, " own")
		if strings.Contains(line, " idle") {
			h.Facts.Used = int64(time.Hour)
		}
		for _, in := range s.ghosts {
			if strings.HasSuffix(h.Path, "/") && strings.HasPrefix(in.Path, h.Path) && len(in.Numbers) == strings.Count(in.Path[len(h.Path):], "/")+1 {
				in.Numbers = slices.Insert(in.Numbers, 0, h.number())
			}
		}
		if dir, is := strings.CutSuffix(h.Path, "/"); is {
			h.Path, h.Facts.Mode = dir, attr.TypeDir
		}
		s.ghosts = append(s.ghosts, h)
	}
	SortGhosts(s.ghosts)
	return s
}

func (s story) AskSubtree(_ context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	rep, name := &metapb.SubtreeReply{}, string(bytes.Join(q.GetScan().GetBelow(), []byte("/")))
	all := []Hit{{"run/live", &metapb.Found{}}}
	if q.GetScan().GetTrash() {
		all = s.ghosts
	}
	for _, h := range all {
		if h.Path == name {
			rep.Found = append(rep.Found, h.Found)
		}
	}
	return rep, nil
}

func TestWhatAMistakeTook(t *testing.T) {
	since, names := &metapb.Filter{After: 1}, &metapb.Filter{Names: [][]byte{[]byte("l*"), []byte("live-wal")}}
	for what, x := range map[string]struct {
		removals, left string
		filter         *metapb.Filter
	}{
		"a lock":                     {"1 7 run/lock own; 1 8 run/a; 1 8 run/", "run/lock:own", nil},
		"a directory that stayed":    {"1 6 run/a; 500 7 run/lock own; 900 8 run/b", "run/lock:own", nil},
		"a temporary directory":      {"1 7 run/tmp/a; 1 7 run/tmp/b own; 1 7 run/tmp/ own", "run/tmp:own run/tmp/a:own run/tmp/b:own", nil},
		"a program's own mistake":    {"1 7 run/lock own; 9 7 run/d/a own; 9 7 run/d/ own; 10 7 run/ own", "run/lock:own", nil},
		"an earlier removal":         {"1 6 run/old; 100 7 run/a; 150 8 run/b; 200 9 run/", "run/old:earlier", nil},
		"the same with a time":       {"1 6 run/old; 100 7 run/a; 100 7 run/", "", since},
		"a program of two processes": {"1 6 run/MERGE_HEAD; 2 rm run/a; 2 rm run/", "run/MERGE_HEAD:own", since},
		"a program, and rmdir":       {"1 6 run/a; 2 rm run/", "", nil},
		"a late rmdir":               {"1 6 run/a; 500 7 run/", "", nil},
		"an earlier directory":       {"1 6 run/a; 1 6 run/; 2 7 run/b; 2 7 run/; 3 8 run/", "run/a:earlier", nil},
		"a directory made anew":      {"1 6 run/a; 1 6 run/; 500 7 run/b", "", nil},
		"a commit, and rmtree":       {"1 7 run/db-journal own; 1 7 run/db own; 1 7 run/", "run/db-journal:journal", nil},
		"a crash, and rm":            {"1 7 run/db-journal; 1 7 run/db; 1 7 run/", "", nil},
		"a commit on an old mount":   {"1 0 run/db-journal; 1 0 run/db; 1 0 run/", "run/db-journal:journal", nil},
		"a crash on an old mount":    {"1 0 run/db-journal idle; 2 0 run/db; 2 0 run/x-wal; 2 0 run/x", "", nil},
		"no database":                {"1 0 run/lab-journal", "", nil},
		"names and patterns":         {"1 7 run/lock own; 1 7 run/live-wal own; 1 7 run/live-journal own", "run/live-journal:journal", names},
	} {
		s := newStory(t, x.removals)
		p := &Scope{Service: s, Below: [][]byte{[]byte("run")}}
		back, left, err := p.Mistaken(t.Context(), slices.Clone(s.ghosts), x.filter)
		var words []string
		for _, h := range left {
			words = append(words, h.Path+":"+string(h.Why))
		}
		if got := strings.Join(words, " "); got != x.left || len(back)+len(left) != len(Newest(s.ghosts)) || err != nil {
			t.Errorf("%s: %d names come back, and %q stay, want %q; %v", what, len(back), got, x.left, err)
		}
	}
}
