package mount

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/raftmeta/attr"
)

func TestCallsInASpaceCountForItsJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const jobs, space, inner, file, plain = 10, 11, 12, 13, 14
		fs := newFileSystem(t.Context(), Config{})
		write := func(id uint64) *call { return fs.begin("write", nil, &fuse.InHeader{NodeId: id}) }
		want := func(what string, id uint64, job string) {
			t.Helper()
			if got := write(id).FairKey().Job; got != fair.Job(job) {
				t.Errorf("%s counts for job %x, want %q", what, got, job)
			}
		}
		fs.spaces.enter(rfs.RootInode, "jobs", &attr.Attr{Inode: jobs})
		fs.spaces.enter(jobs, "4711", &attr.Attr{Inode: space, Account: space})
		fs.spaces.enter(jobs, "plain", &attr.Attr{Inode: plain})
		fs.spaces.enter(space, "inner", &attr.Attr{Inode: inner, Account: inner})
		for range 2 {
			fs.spaces.enter(inner, "f", &attr.Attr{Inode: file, Account: inner})
		}
		fs.Forget(file, 1)
		want("a file below an inner quota", file, "4711")
		want("a directory beside the spaces", plain, "")

		c := write(file)
		c.bytes = 100
		if n := testing.AllocsPerRun(9, func() { c.job = fs.spaces.jobOf(file); c.count(c.began) }); n > 0 {
			t.Errorf("%v allocations", n)
		}
		if all := fs.usage.Counts(); len(all) != 1 || all[0].For != "4711" || all[0].Bytes != 1000 {
			t.Errorf("counts %+v", all)
		}
		time.Sleep(jobTime)
		all, sum := fs.usage.Counts(), new(opUsage)
		if fs.usage.addBytes("write", sum); len(all) > 0 || sum.byFUSE.bytes.Load() != 1000 {
			t.Errorf("an idle job leaves %+v, and %d bytes in the metric", all, sum.byFUSE.bytes.Load())
		}

		fs.Forget(file, 1)
		want("a forgotten file", file, "")
		fs.spaces.enter(jobs, "4711~1", &attr.Attr{Inode: space, Account: space})
		want("a space that is kept after its job", space, "")
	})
}
