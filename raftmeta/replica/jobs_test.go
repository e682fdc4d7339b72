package replica

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

func jobsOf(t testing.TB) func([]attr.JobSpace, error) []attr.JobSpace {
	return metatest.Must[[]attr.JobSpace](t)
}

func jobOf(t testing.TB) func(attr.JobSpace, error) attr.JobSpace {
	return metatest.Must[attr.JobSpace](t)
}

// Two schedulers create the space of one job at the same time. Both get the same one.
func TestTwoCreateOneSpace(t *testing.T) { synctest.Test(t, testTwoCreateOneSpace) }

func testTwoCreateOneSpace(t *testing.T) {
	c := began(t, 3, nil)
	inodes := make(chan rfs.InodeID, 8)
	for range cap(inodes) {
		cl := c.client()
		go func() {
			j, err := cl.CreateJob(c.Ctx(), attr.JobSpec{Name: "4711", UID: 7, GID: 7, TTL: time.Hour})
			if err != nil {
				t.Error(err)
			}
			inodes <- j.Inode
		}()
	}
	first := <-inodes
	for range cap(inodes) - 1 {
		if ino := <-inodes; ino != first {
			t.Errorf("one has directory %v, another %v", first, ino)
		}
	}
	all := jobsOf(t)(c.client().Jobs(c.Ctx(), ""))
	if len(all) != 1 || time.Until(*all[0].Expires) > time.Hour || time.Until(*all[0].Expires) < 50*time.Minute {
		t.Errorf("spaces: %+v", all)
	}
}

// The leader dies while it removes the files of a job. The next one goes on. A client that still works in the space
// loses its names, and nothing else.
func TestRemovalGoesOnAfterALeader(t *testing.T) { synctest.Test(t, testRemovalGoesOnAfterALeader) }

func testRemovalGoesOnAfterALeader(t *testing.T) {
	c := began(t, 3, nil)
	admin := c.client()
	j := jobOf(t)(admin.CreateJob(c.Ctx(), attr.JobSpec{Name: "1"}))
	cl := c.client()
	_, _, err := cl.OpenJobSession(c.Ctx(), "node17", "1", attr.Events{})
	metatest.OK(t, err)
	const files = 5000
	for d := range 10 {
		dir := metatest.Must[attr.Attr](t)(cl.Mkdir(c.Ctx(), j.Inode, fmt.Sprint("d", d), 0o700, 0, 0))
		for i := range files / 10 {
			_, err := cl.Create(c.Ctx(), dir.Inode, fmt.Sprint("f", i), attr.CreateSpec{Mode: 0o600})
			metatest.OK(t, err)
		}
	}
	if ended := jobOf(t)(admin.EndJob(c.Ctx(), "1", 0)); ended.State != attr.JobRemoving || ended.Mounts != 1 {
		t.Errorf("the space is %+v", ended)
	}
	if _, err := admin.EndJob(c.Ctx(), "1", 0); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("the second end: %v", err)
	}
	first := c.Leader()
	c.Eventually("removal", func() bool {
		all := jobsOf(t)(admin.Jobs(c.Ctx(), ""))
		return len(all) == 0 || all[0].Removed > 0
	})
	c.Stop(first)
	c.Eventually("end of the removal", func() bool { return len(jobsOf(t)(admin.Jobs(c.Ctx(), ""))) == 0 })
	if left := c.Replicas[c.Leader()].R.st.Summary().Counters.Inodes; left != 2 {
		t.Errorf("%d inodes are left: want / and /jobs", left)
	}
	if _, err := cl.Getattr(c.Ctx(), j.Inode); !errors.Is(err, rfs.ErrStale) {
		t.Errorf("the client finds the space: %v", err)
	}
	_, err = cl.Mkdir(c.Ctx(), rfs.RootInode, "else", 0o755, 0, 0)
	metatest.OK(t, err)
	c.Start(first, false)
}

// The time of a space is over. It ends with the session of its last client.
func TestASpaceEndsByItself(t *testing.T) { synctest.Test(t, testASpaceEndsByItself) }

func testASpaceEndsByItself(t *testing.T) {
	c := began(t, 1, nil)
	admin := c.client()
	jobOf(t)(admin.CreateJob(c.Ctx(), attr.JobSpec{Name: "short", TTL: time.Nanosecond, Force: true}))
	c.Eventually("end of the space that is forced to", func() bool { return len(jobsOf(t)(admin.Jobs(c.Ctx(), "short"))) == 0 })
	jobOf(t)(admin.CreateJob(c.Ctx(), attr.JobSpec{Name: "used"}))
	cl := c.client()
	_, _, err := cl.OpenJobSession(c.Ctx(), "node17", "used", attr.Events{})
	metatest.OK(t, err)
	jobOf(t)(admin.ExtendJob(c.Ctx(), "used", time.Nanosecond, false))
	// The leader looks at all, so that it has looked at the other one too.
	jobOf(t)(admin.CreateJob(c.Ctx(), attr.JobSpec{Name: "next", TTL: time.Nanosecond}))
	c.Eventually("end of the next space", func() bool { return len(jobsOf(t)(admin.Jobs(c.Ctx(), "next"))) == 0 })
	if used := jobsOf(t)(admin.Jobs(c.Ctx(), "used")); len(used) != 1 || used[0].State != attr.JobActive {
		t.Errorf("it ended below its client: %+v", used)
	}
	metatest.OK(t, cl.CloseSession(c.Ctx()))
	c.Eventually("end of the space without clients", func() bool { return len(jobsOf(t)(admin.Jobs(c.Ctx(), "used"))) == 0 })
}

func TestSpacesNeedAnUpgradedCluster(t *testing.T) { synctest.Test(t, testSpacesNeedAnUpgradedCluster) }

func testSpacesNeedAnUpgradedCluster(t *testing.T) {
	c := newCluster(t, 1, nil)
	cl := c.client()
	_, err := cl.ClusterInitAt(c.Ctx(), placement.Version1)
	metatest.OK(t, err)
	if _, err := cl.CreateJob(c.Ctx(), attr.JobSpec{Name: "1"}); !errors.Is(err, rfs.ErrUnsupported) {
		t.Errorf("in a cluster of version 1: %v", err)
	}
	if all := jobsOf(t)(cl.Jobs(c.Ctx(), "")); len(all) > 0 {
		t.Errorf("spaces: %v", all)
	}
}
