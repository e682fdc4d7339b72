package keeper

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/agreed"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// Each account has a bound of 100 bytes, and scheduled snapshots of 1000. One with a star was spared at the time 1.
func TestWhichSnapshotGoes(t *testing.T) {
	for _, c := range []struct {
		all, facts string
		held       int64
		keep       uint32
		want       string
	}{
		{"a b", "", 100, 9, ""},
		{"a b", "", 101, 9, "spare"},
		{"a b*", "", 100, 9, "spare"},
		{"a b* c", "", 101, 9, "a OVER_BOUND"},
		{"b*", "", 5000, 9, ""},
		{"b* c d", "", 1100, 9, ""},
		{"b* c d", "", 1101, 9, "c OVER_BOUND"},
		{"b* d", "", 5000, 9, ""},
		{"b* c d", "", 101, 1, "c NONE"},
		{"b* c", "", 101, 1, ""},
		{"b* c", "late", 101, 9, "b* GRACE_OVER"},
		{"b* c", "short", 101, 9, "b* SHORT_OF_SPACE"},
		{"a b", "short", 100, 9, ""},
		{"", "short late", 101, 9, ""},
		{"a b*", "protected late", 101, 9, ""},
		{"b* c", "protected late", 101, 1, "b* GRACE_OVER"},
		{"a b*", "protected short", 101, 9, "a SHORT_OF_SPACE"},
		{"a", "version 6", 101, 9, "a OVER_BOUND"},
	} {
		is := func(fact string) bool { return strings.Contains(c.facts, fact) }
		now := conditions{
			now: agreed.At(time.Unix(86399, 0)), short: is("short"), spares: !is("version 6"),
			policies: state.Policies{7: {Protect: new(is("protected"))}},
		}
		if is("late") {
			now.now = agreed.At(time.Unix(86401, 0))
		}
		set := &metapb.SnapshotSet{Account: 7, Held: c.held, Rule: &metapb.SnapshotRule{Every: 1 << 60, Keep: c.keep}}
		for i, name := range strings.Fields(c.all) {
			set.All = append(set.All, &metapb.Snapshot{Name: []byte(name), Index: uint64(i + 1), Ready: true, Scheduled: true, Bytes: 1000, Spared: int64(len(name) - 1)})
		}
		cmd, got := now.nextFor(set, 100).GetSubtree(), ""
		if op := cmd.GetRemoveSnapshot(); op != nil {
			got = fmt.Sprintf("%s %v", op.GetName(), op.GetReason())
		} else if cmd.GetSpareSnapshot() != nil {
			got = "spare"
		}
		if got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestAUsersScheduleWaitsForThePolicy(t *testing.T) {
	set, policy := &metapb.SnapshotSet{Rule: &metapb.SnapshotRule{Every: 1e9}, Began: 61e9}, &metapb.Policy{Interval: new(int64(time.Minute))}
	isDue := func(second int64) bool { return (&conditions{now: agreed.At(time.Unix(second, 0))}).isDue(set, policy) }
	if isDue(119) || !isDue(120) {
		t.Error("a user's schedule does not follow the policy")
	}
	if set.AdminsSchedule = true; !isDue(62) {
		t.Error("the admin's schedule waits")
	}
}

// Each scheduled snapshot pushes an old one out, so wrong clocks must not add any.
func TestSnapshotsGoByTheAgreedTime(t *testing.T) {
	const hour = int64(time.Hour)
	set := &metapb.SnapshotSet{Rule: &metapb.SnapshotRule{Every: hour}, Tried: 10 * hour}
	disputed := agreed.Time{Passed: 10 * hour, Earliest: 10 * hour, Latest: 9000 * hour}
	for now, want := range map[agreed.Time]bool{
		agreed.At(time.Unix(0, 11*hour)):   true,
		agreed.At(time.Unix(0, 10*hour-1)): false,
		agreed.At(time.Unix(0, 2*hour)):    true, // the last one was taken under a wrong clock
		disputed:                           false,
	} {
		if got := (&conditions{now: now}).isDue(set, nil); got != want {
			t.Errorf("at %+v a snapshot is due: %v", now, got)
		}
	}
	c := &conditions{now: disputed}
	if c.isGraceOver(&metapb.Snapshot{Spared: 10 * hour}, &metapb.Policy{Grace: new(hour)}) {
		t.Error("one clock ends the grace of a snapshot")
	}
}

// When space is short, a protected trash gives way after the others, and spared snapshots after all trashes.
func TestTheOrderOfGivingWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		if r.beat(0, 93<<40/100); !r.Trash.cannotHelp() {
			t.Error("7% are free and there is no trash, but space is not short")
		}
		if r.beat(0, 0); r.Trash.cannotHelp() {
			t.Error("an empty cluster is short of space")
		}
		synctest.Wait() // no pass of the keeper goes by the old figures
		id := r.must(&metapb.Command{Op: &metapb.Command_OpenSession{OpenSession: &metapb.OpenSession{}}}).GetSession()
		for i, protect := range []bool{true, false} {
			name, size := fmt.Append(nil, protect), int64(100+i)
			dir := r.must(&metapb.Command{Op: &metapb.Command_Mknod{Mknod: &metapb.Mknod{Parent: 1, Name: name, Mode: attr.TypeDir}}}).GetAttr().GetInode()
			r.must(&metapb.Command{Op: &metapb.Command_SetQuota{SetQuota: &metapb.SetQuota{Inode: dir}}})
			for _, cmd := range []*metapb.SubtreeCommand{
				{Dir: dir, Op: &metapb.SubtreeCommand_SetTrash{SetTrash: &metapb.SetTrash{Keep: int64(time.Hour)}}},
				{Dir: dir, Op: &metapb.SubtreeCommand_SetPolicy{SetPolicy: &metapb.SetPolicy{Policy: &metapb.Policy{Protect: &protect}}}},
			} {
				r.must(&metapb.Command{Op: &metapb.Command_Subtree{Subtree: cmd}})
			}
			r.must(&metapb.Command{Session: id, Op: &metapb.Command_Create{Create: &metapb.Create{Parent: dir, Name: name, Commit: &metapb.Commit{Size: size, Written: &size}}}})
			r.must(&metapb.Command{Session: id, Op: &metapb.Command_Unlink{Unlink: &metapb.Unlink{Parent: dir, Name: name}}})
		}
		trash := &Trash{term: r.term, targets: r.Targets} // beside the one that the keeper runs
		for _, left := range []int64{100, 0} {
			if trash.freeSpace(1); r.st.InTrash().Bytes != left {
				t.Errorf("the trashes have %d bytes, want %d", r.st.InTrash().Bytes, left)
			}
		}
		if r.beat(0, 93<<40/100); trash.cannotHelp() {
			t.Error("snapshots give way while the trash still frees space")
		}
		if r.beat(0, 96<<40/100); !trash.cannotHelp() {
			t.Error("4% are free, but space is not short")
		}
	})
}
