package keeper

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

// A scan reaches its end even if each leader lasts for only one page. The files stay, because they are open.
func TestAPurgeGoesOnAfterAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newIdleRig(t)
		run := func(cmd *metapb.Command) *metapb.Response { cmd.Served = time.Now().UnixNano(); return r.must(cmd) }
		id := run(&metapb.Command{Op: &metapb.Command_OpenSession{OpenSession: &metapb.OpenSession{}}}).GetSession()
		for i := range 600 {
			op := &metapb.Create{Parent: 1, Name: fmt.Append(nil, i, strings.Repeat("x", 250)), Open: uint32(attr.OpenRead)}
			run(&metapb.Command{Session: id, Op: &metapb.Command_Create{Create: op}})
		}
		setRule := func(older time.Duration) {
			rule := &metapb.AgeRule{Account: 1, Older: int64(older), NoTrash: true}
			run(&metapb.Command{Op: &metapb.Command_AgeRule{AgeRule: rule}})
			time.Sleep(5 * time.Minute)
			run(&metapb.Command{Op: &metapb.Command_Tick{Tick: &metapb.Tick{}}})
		}
		cursor := func() *metapb.ScanCursor { return metatest.Must[*metapb.ScanCursor](t)(r.st.AgeCursor(rfs.RootInode)) }
		lead := func() *metapb.ScanCursor { (&ager{term: r.term}).pass(); return cursor() }

		setRule(time.Minute)
		first := lead()
		if first == nil {
			t.Fatal("the first page left no cursor")
		}
		for at := first; at != nil; {
			was := at
			if at = lead(); proto.Equal(at, was) {
				t.Fatalf("the next leader stopped at %v again", at)
			}
		}
		if at := lead(); !proto.Equal(at, first) {
			t.Errorf("the first page of the next scan ends at %v: want %v", at, first)
		}
		if setRule(2 * time.Minute); cursor() != nil {
			t.Error("a new rule has the cursor of the old one")
		}
	})
}
