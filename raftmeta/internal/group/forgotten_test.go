package group

import (
	"syscall"
	"testing"

	"go.etcd.io/raft/v3"

	"rfs/internal/vfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// When the log cannot be synced the replica stops. What the next process then reads of it, in the page cache alone,
// is durable once its store is open: Pebble writes what it replays to new files.
func TestLogAfterFailedSync(t *testing.T) {
	l := newLife(t)
	l.step(true, func() error { return l.g.init(birth) })
	l.write(attr.InitIndex, l.entries(3))
	durable := l.last
	l.disk.Inject(vfs.Rule{Op: vfs.OpSync, Path: "*.log", Err: syscall.EIO})
	rd := &raft.Ready{Entries: l.entries(2), HardState: l.hard(attr.InitIndex), MustSync: true}
	if err := l.g.persist(rd); err == nil || l.g.failure.load() == nil {
		t.Errorf("the replica goes on without its log: %v", err)
	}
	dead := l.g
	l.disk = l.disk.Fork() // as its process leaves it
	dead.stop()
	if err := dead.closeStore(); err == nil {
		t.Error("a log that could not be synced is closed without an error")
	}
	l.cfg.FS = l.disk.Pebble()
	l.open()
	defer l.close()
	if last := metatest.Must[uint64](t)(l.g.rlog.LastIndex()); last < durable {
		t.Errorf("the log ends at %d, and %d was durable", last, durable)
	}
	o := l.cfg
	o.FS = l.disk.CrashClone(vfs.Crash{}, nil).Pebble()
	after := metatest.Must[*Group](t)(Open(o))
	if l.image(after) != l.image(l.g) {
		t.Error("a power failure after the restart took some of what the replica had")
	}
	after.stop()
	metatest.OK(t, after.closeStore())
}
