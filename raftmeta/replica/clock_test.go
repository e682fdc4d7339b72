package replica

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/hlc"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

// A client whose clock is days ahead does not take the clock of truncations along.
func TestAClockThatIsAhead(t *testing.T) { synctest.Test(t, testAClockThatIsAhead) }

func testAClockThatIsAhead(t *testing.T) {
	c := began(t, 1, nil)
	c.sync = true
	cl := c.session(attr.Events{})
	ino := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Mode: 0o644, Open: attr.OpenWrite})).Attr.Inode
	ahead := func(d time.Duration) uint64 { return hlc.FromTime(time.Now().Add(d)) }
	shorten := func(clock uint64) (uint64, error) {
		size := int64(0)
		a, err := cl.Setattr(c.Ctx(), ino, attr.SetAttr{Size: &size, Tag: rfs.Tag{HLC: clock, Session: 1, Seq: 1}})
		if err != nil {
			return 0, err
		}
		return a.Trims[len(a.Trims)-1].Tag.HLC, nil
	}
	refused := func(what string, err error) {
		t.Helper()
		if !errors.Is(err, rfs.ErrInvalid) || !strings.Contains(err.Error(), "48h0m0s ahead") {
			t.Errorf("%s: %v", what, err)
		}
	}
	_, err := shorten(ahead(48 * time.Hour))
	refused("truncation", err)
	_, err = cl.Commit(c.Ctx(), ino, attr.CommitSpec{Size: 1, Clock: ahead(48 * time.Hour)})
	refused("commit", err)
	err = c.command(&metapb.Command{Time: time.Now().Add(48 * time.Hour).UnixNano(), Op: &metapb.Command_OpenSession{OpenSession: &metapb.OpenSession{Name: "x"}}})
	refused("session", err)
	// A close is never refused.
	metatest.Must[attr.Attr](t)(cl.CloseFile(c.Ctx(), ino, attr.OpenWrite, attr.CommitSpec{Size: 1, Clock: ahead(48 * time.Hour)}))
	if at := metatest.Must[uint64](t)(shorten(ahead(0))); at > ahead(hlc.MaxAhead) {
		t.Errorf("a truncation has a tag of %v", hlc.Time(at))
	}

	// An older release has let it run ahead: what follows it is accepted, and it can be set right.
	r := c.Replicas[0].R
	r.executeOwn(c.Ctx(), &metapb.Command{Op: &metapb.Command_ResetClock{ResetClock: &metapb.ResetClock{Clock: ahead(48 * time.Hour)}}})
	at := metatest.Must[uint64](t)(shorten(ahead(0)))
	metatest.Must[uint64](t)(shorten(at + 1))
	if w := strings.Join(r.problems(), "; "); !strings.Contains(w, "rfs meta reset-clock") {
		t.Errorf("it says %q", w)
	}
	metatest.OK(t, cl.ResetClock(c.Ctx()))
	if at := metatest.Must[uint64](t)(shorten(ahead(0))); at > ahead(hlc.MaxAhead) || len(r.problems()) > 0 {
		t.Errorf("afterwards a truncation has a tag of %v, and it says %q", hlc.Time(at), r.problems())
	}
}

// The check of clocks finds the readings in changes that have joined a Create.
func TestReadingsOfANewFile(t *testing.T) {
	set := &metapb.Command{Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Commit: &metapb.Commit{Clock: 7}}}}
	found := uint64(0)
	readings(&metapb.Command{Op: &metapb.Command_Create{Create: &metapb.Create{Then: []*metapb.Command{set}}}}, func(at *uint64) { found = *at })
	if found != 7 {
		t.Errorf("the reading is %d", found)
	}
}
