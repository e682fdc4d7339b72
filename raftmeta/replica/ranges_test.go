package replica

import (
	"errors"
	"math"
	"slices"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
)

// ranger is a session that notes when its range leases are taken back.
type ranger struct {
	*session.Client
	taken chan uint64
}

func (c *cluster) ranger(pages bool) *ranger {
	r := &ranger{taken: make(chan uint64, 16)}
	r.Client = c.session(attr.Events{RangesWanted: func(_ rfs.InodeID, number uint64) bool {
		r.taken <- number
		return pages
	}})
	return r
}

// write asks for a lease.
func (r *ranger) write(c *cluster, ino rfs.InodeID, from, to int64, more ...attr.Range) attr.RangeLease {
	c.T.Helper()
	_, lease, err := r.UseRange(c.Ctx(), ino, attr.RangeUse{Range: attr.Range{From: from, To: to}, Write: true, More: more})
	metatest.OK(c.T, err)
	return lease
}

// granted asks until the session gets leases. The leader knows soon after a session began that it gives leases back.
func (r *ranger) granted(c *cluster, ino rfs.InodeID, from, to int64, more ...attr.Range) (lease attr.RangeLease) {
	c.T.Helper()
	c.Eventually("lease of a range", func() bool {
		lease = r.write(c, ino, from, to, more...)
		return len(lease.Held) > 0
	})
	return lease
}

// sharedFile returns a file that all of the sessions have open.
func sharedFile(c *cluster, all ...*ranger) rfs.InodeID {
	o := metatest.Must[attr.OpenResult](c.T)(all[0].Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenRead | attr.OpenWrite}))
	for _, r := range all[1:] {
		metatest.Must[attr.OpenResult](c.T)(r.Open(c.Ctx(), o.Attr.Inode, attr.OpenRead|attr.OpenWrite))
	}
	return o.Attr.Inode
}

func TestRangeLeases(t *testing.T) { synctest.Test(t, testRangeLeases) }

func testRangeLeases(t *testing.T) {
	c := began(t, 1, nil)
	a, b := c.ranger(false), c.ranger(false)
	ino := sharedFile(c, a, b)
	records := []attr.Range{{From: 20, To: 30}, {From: 40, To: 50}}
	first := a.granted(c, ino, 0, 10, records...)
	if want := append([]attr.Range{{To: 10}}, records...); !slices.Equal(first.Held, want) {
		t.Errorf("granted %v, want %v", first.Held, want)
	}
	if lease := b.granted(c, ino, 10, 20, attr.Range{From: 30, To: 45}, attr.Range{From: 41, To: 42}); !slices.Equal(lease.Held, []attr.Range{{From: 10, To: 20}, {From: 30, To: 40}}) {
		t.Errorf("beside others' leases, granted %v", lease.Held)
	}
	if len(a.taken)+len(b.taken) > 0 {
		t.Error("leases were taken back that nobody needed")
	}
	if lease := b.write(c, ino, 5, 6); len(lease.Held) != 1 || <-a.taken < first.Number {
		t.Errorf("granted %v", lease)
	}
	// A reader past the end must know whether others made the file longer.
	if _, _, err := a.UseRange(c.Ctx(), ino, attr.RangeUse{Range: attr.Range{From: 1000, To: 1001}}); err != nil {
		t.Fatal(err)
	}
	<-b.taken
}

// A session that changes the size of a file has the others write their bytes first.
func TestRangeLeasesAndTheSize(t *testing.T) { synctest.Test(t, testRangeLeasesAndTheSize) }

func testRangeLeasesAndTheSize(t *testing.T) {
	c := began(t, 1, nil)
	a, b := c.ranger(false), c.ranger(false)
	ino := sharedFile(c, a, b)
	a.granted(c, ino, 0, 10)
	size := int64(5)
	set := attr.SetAttr{Size: &size, Tag: rfs.Tag{HLC: 1}}
	if _, err := b.Setattr(c.Ctx(), ino, set); !errors.Is(err, rfs.ErrWouldBlock) {
		t.Errorf("truncated while another session has a lease: %v", err)
	}
	if _, err := b.ReserveAppend(c.Ctx(), ino, 1); !errors.Is(err, rfs.ErrWouldBlock) {
		t.Errorf("appended while another session has a lease: %v", err)
	}
	_, _, err := b.UseRange(c.Ctx(), ino, attr.RangeUse{Range: attr.Range{To: math.MaxInt64}, Through: true})
	metatest.OK(t, err)
	<-a.taken
	metatest.Must[attr.Attr](t)(b.Setattr(c.Ctx(), ino, set))
	if lease := a.write(c, ino, 0, 10); len(lease.Held) > 0 || lease.Through <= 0 {
		t.Errorf("granted %v during a truncation", lease)
	}
	metatest.OK(t, b.TrimDone(c.Ctx(), ino, set.Tag))
	a.granted(c, ino, 0, 10)
}

// Nobody gets leases of a file whose pages a kernel keeps, or that a session uses which does not ask.
func TestNoRangeLeasesBesideOthers(t *testing.T) { synctest.Test(t, testNoRangeLeasesBesideOthers) }

func testNoRangeLeasesBesideOthers(t *testing.T) {
	c := began(t, 1, nil)
	a, b := c.ranger(false), c.ranger(true)
	ino := sharedFile(c, a, b)
	a.granted(c, ino, 0, 10)
	_, _, err := b.UseRange(c.Ctx(), ino, attr.RangeUse{Pages: true})
	metatest.OK(t, err)
	<-a.taken
	if lease := a.write(c, ino, 0, 10); len(lease.Held) > 0 {
		t.Errorf("granted %v of a file whose pages a kernel keeps", lease.Held)
	}
	b.Release(ino, attr.OpenRead|attr.OpenWrite)
	a.granted(c, ino, 0, 10)
	other := c.session(attr.Events{})
	metatest.Must[attr.OpenResult](t)(other.Open(c.Ctx(), ino, attr.OpenRead))
	<-a.taken
	if lease := a.write(c, ino, 0, 10); len(lease.Held) > 0 {
		t.Errorf("granted %v beside a session that does not ask", lease.Held)
	}
}

// A new leader has leases given back that it does not know of.
func TestRangeLeasesOfAnEarlierLeader(t *testing.T) {
	synctest.Test(t, testRangeLeasesOfAnEarlierLeader)
}

func testRangeLeasesOfAnEarlierLeader(t *testing.T) {
	c := began(t, 3, nil)
	a, b := c.ranger(false), c.ranger(false)
	ino := sharedFile(c, a, b)
	first := a.granted(c, ino, 0, 10)
	c.Stop(c.Leader())
	c.Leader()
	_, _, err := b.UseRange(c.Ctx(), ino, attr.RangeUse{Range: attr.Range{To: 10}})
	metatest.OK(t, err)
	if number := <-a.taken; number <= first.Number {
		t.Errorf("the lease %d was taken back by event %d", first.Number, number)
	}
}

// Programs with a metadata client of their own, and clients of release 0.1, never ask before they change a size.
func TestResizeWithoutRangeLeases(t *testing.T) { synctest.Test(t, testResizeWithoutRangeLeases) }

func testResizeWithoutRangeLeases(t *testing.T) {
	c := began(t, 3, nil)
	a, b := c.session(attr.Events{}), c.session(attr.Events{})
	ino := sharedFile(c, &ranger{Client: a}, &ranger{Client: b})
	c.Stop(c.Leader())
	c.Leader()
	if at, err := a.ReserveAppend(c.Ctx(), ino, 10); err != nil || at != 0 {
		t.Errorf("appended at %d, %v", at, err)
	}
	size := int64(5)
	if _, err := b.Setattr(c.Ctx(), ino, attr.SetAttr{Size: &size, Tag: rfs.Tag{HLC: 1}}); err != nil {
		t.Errorf("truncated: %v", err)
	}
}
