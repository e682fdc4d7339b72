package state

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// jobs owns the spaces of jobs, and knows which sessions use them. A space is a directory in /jobs, plus a record with
// its owner, its expiry time and the job's label.
//
//	CreateJob  ->  /jobs/4711  ->  EndJob, with time to keep  ->  /jobs/4711~1  ->  EndJob
//	                    \                                                             |
//	                     +------------------ EndJob ------------------------------->  the directory loses its name
//	                                                                                  RemoveFiles, ... -> gone
//
// The directory of an ended space is unlinked like a file that is still open: its link count is 0, so nobody can
// create names in it. RemoveFiles deletes its entries in steps, so that no command takes long. Each subdirectory is
// unlinked in the same way and emptied later, so the depth of the tree does not matter. The leader repeats the command
// until the space's record is gone. Since version 7 it also deletes each directory's ghosts, after its entries.
type jobs struct {
	*store
	cluster  *cluster
	sessions *sessions
	grants   *grants
	accounts *accounts
	names    *names
	rates    rates

	spaces map[rfs.InodeID]*metapb.Job // by directory
	byName map[string]rfs.InodeID      // of the spaces that have not ended
	mounts map[rfs.SessionID]jobMount
	// from has, for each ended space, an inode number below which no directory is left to remove. It only lets scans
	// skip Pebble's tombstones.
	from map[rfs.InodeID]rfs.InodeID
}

// jobMount says which space a session uses.
type jobMount struct {
	space rfs.InodeID
	label string
}

const (
	// JobsDir is the name of the directory of all spaces, in the root directory.
	JobsDir = "jobs"
	// expiresName is the extended attribute of a space that says when it ends.
	expiresName = "user.rfs.expires"
	// removeStep is how many names one RemoveFiles command removes, which takes a few milliseconds.
	removeStep = 512
	// maxKept is how many spaces of one job can be kept at a time.
	maxKept = 1000
)

func (js *jobs) load(r reader) error {
	js.spaces, js.byName, js.mounts = map[rfs.InodeID]*metapb.Job{}, map[string]rfs.InodeID{}, map[rfs.SessionID]jobMount{}
	js.from = map[rfs.InodeID]rfs.InodeID{}
	if err := js.rates.load(r); err != nil {
		return err
	}
	return r.loadAll(loader{kJob, js.loadJob}, loader{kMount, js.loadMount})
}

// find returns the space with a name, or nil.
func (js *jobs) find(name string) *metapb.Job { return js.spaces[js.byName[name]] }

func (js *jobs) putJob(t *Tx, x *metapb.Job) {
	t.setMessage(keyOf(t.half, kJob).u64(x.GetInode()), x)
	js.spaces[rfs.InodeID(x.GetInode())] = x
}

func (js *jobs) dropJob(t *Tx, x *metapb.Job) {
	t.del(keyOf(t.half, kJob).u64(x.GetInode()))
	delete(js.spaces, rfs.InodeID(x.GetInode()))
	delete(js.from, rfs.InodeID(x.GetInode()))
	t.noteWay(rfs.InodeID(x.GetInode()))
	if js.byName[x.GetName()] == rfs.InodeID(x.GetInode()) {
		delete(js.byName, x.GetName())
		js.rates.lift(t, x.GetName())
	}
}

func (js *jobs) loadJob(_, v []byte) error {
	x := new(metapb.Job)
	if err := decodeMessage(v, x); err != nil {
		return err
	}
	js.spaces[rfs.InodeID(x.GetInode())] = x
	if !x.GetEnded() {
		js.byName[x.GetName()] = rfs.InodeID(x.GetInode())
	}
	return nil
}

// jobsDir returns the directory of all spaces, or nil.
func (t *Tx) jobsDir() *Inode {
	if p := t.findEntry(rfs.RootInode, []byte(JobsDir)); p.ent.typ != 0 {
		return t.readNode(p.ent.inode)
	}
	return nil
}

// delegatedJob returns a delegated directory or link group that must be recalled before a command on a space can run,
// or 0. It is a part of delegatedCommand.
func (js *jobs) delegatedJob(t *Tx, cmd *metapb.Command) rfs.InodeID {
	var dirs []rfs.InodeID
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_CreateJob, *metapb.Command_EndJob:
		dirs = []rfs.InodeID{rfs.RootInode} // if /jobs is missing, CreateJob makes it in the root
		if d := t.jobsDir(); d != nil {
			if dirs[0] = d.Inode; js.grants.arePassed(d.Inode, cmd.GetPassed()) {
				return js.grants.treeInTheWay(t, 0, d.Inode)
			}
		}
	case *metapb.Command_RemoveFiles:
		if dir, cookie := js.removedDir(t, rfs.InodeID(op.RemoveFiles.GetSpace())); dir != 0 {
			_, _, group := js.removable(t, dir, cookie, 1)
			dirs = append(dirs, dir, group)
		}
	}
	for _, dir := range dirs {
		if held := js.grants.inTheWay(t, 0, dir); held != 0 {
			return held
		}
	}
	return 0
}

// hasDir reports whether the directory of a space is still where the space was made. An administrator may have moved
// or removed it.
func (t *Tx) hasDir(parent *Inode, x *metapb.Job) bool {
	return parent != nil && t.findEntry(parent.Inode, []byte(x.GetName())).ent.inode == rfs.InodeID(x.GetInode())
}

func (js *jobs) createJob(t *Tx, op *metapb.CreateJob) *metapb.Response {
	if err := attr.CheckJobName(op.GetName()); err != nil {
		return metapb.Refuse(wire.StatusInvalid, "%v", err)
	}
	parent := t.jobsDir()
	if x := js.find(op.GetName()); x != nil {
		switch {
		case !t.hasDir(parent, x):
			js.dropJob(t, x)
		case js.isLost(x): // the batch system starts the job again
			js.endJob(t, &metapb.EndJob{Name: x.GetName()})
			parent = t.jobsDir()
		case x.GetUid() != op.GetUid() || x.GetGid() != op.GetGid():
			return metapb.Refuse(wire.StatusExist, "job %s has a space, which belongs to %d:%d: end that first (rfs job end %s)", x.GetName(), x.GetUid(), x.GetGid(), x.GetName())
		default:
			return js.answer(x)
		}
	}
	if op.GetBytes() < 0 || op.GetFiles() < 0 {
		return badQuota(op.GetBytes(), op.GetFiles())
	}
	pool := js.cluster.cmap.PoolByName(op.GetPool())
	if op.GetPool() != "" && pool == nil {
		return metapb.Refuse(wire.StatusNotFound, "there is no pool %q: `rfs pool ls` lists them", op.GetPool())
	}
	if pool != nil {
		if no := js.cluster.refuseClosed(pool.ID); no != nil {
			return no
		}
	}
	if parent == nil {
		rep := js.names.mknod(t, 0, &metapb.Mknod{Parent: uint64(rfs.RootInode), Name: []byte(JobsDir), Mode: attr.TypeDir | 0o755}, 0)
		if rep.GetStatus() != 0 || rep.GetDelegated() != 0 {
			return rep
		}
		parent = t.readNode(rfs.InodeID(rep.GetAttr().GetInode()))
	}
	rep := js.names.mknod(t, 0, &metapb.Mknod{
		Parent: uint64(parent.Inode), Name: []byte(op.GetName()), Mode: attr.TypeDir | 0o700, Uid: op.GetUid(), Gid: op.GetGid(), Birth: js.place(op),
	}, 0)
	if rep.GetAwaits() != 0 {
		js.names.intents.amend(t, rep.GetAwaits(), func(mk *grouppb.Make) { describeSpace(mk, op, pool) })
		return rep
	}
	switch wire.Status(rep.GetStatus()) {
	case wire.StatusOK:
		if rep.GetDelegated() != 0 {
			// Sessions have reserved the owner's remaining file quota. The command is retried after the recall.
			return rep
		}
	case wire.StatusExist:
		return metapb.Refuse(wire.StatusExist, "/%s/%s exists, and is not the space of a job: rename or remove it", JobsDir, op.GetName())
	case wire.StatusNotDir:
		return metapb.Refuse(wire.StatusNotDir, "/%s is no directory, and the spaces of jobs are in there: rename it", JobsDir)
	default:
		return rep
	}
	n := t.readNode(rfs.InodeID(rep.GetAttr().GetInode()))
	n.Mode, n.GID = attr.TypeDir|0o700, op.GetGid() // override the setgid bit and group inherited from /jobs
	if pool != nil {
		n.Layout.Pool = pool.ID
	}
	x := &metapb.Job{
		Name: op.GetName(), Label: op.GetName(), Inode: uint64(n.Inode), Uid: n.UID, Gid: n.GID, Pool: uint32(n.Layout.Pool),
		Made: t.now, Until: op.GetUntil(), Force: op.GetForce(), Spread: op.GetBirth().GetSpread(),
	}
	if n.isStub() { // the other group has the account
		x.LimitBytes, x.LimitFiles = op.GetBytes(), op.GetFiles()
	}
	js.byName[x.GetName()] = n.Inode
	js.putJob(t, x)
	if t.putExpiry(n, x); n.isStub() {
		return js.answer(x)
	}
	quota := &metapb.SetQuota{Inode: uint64(n.Inode), Limit: &metapb.Amount{Bytes: op.GetBytes(), Files: op.GetFiles()}}
	if rep := js.accounts.setQuota(t, quota); rep.GetStatus() != 0 {
		return rep
	}
	return js.answer(x)
}

// putExpiry stores the directory of a space, with the extended attribute that shows users when the space ends.
func (t *Tx) putExpiry(n *Inode, x *metapb.Job) {
	k := keyOf(t.half, kXattr).ino(n.Inode).bytes([]byte(expiresName))
	if x.GetUntil() == 0 {
		t.del(k)
	} else {
		t.set(k, []byte(time.Unix(0, x.GetUntil()).UTC().Format(time.RFC3339)))
		n.plain = false
	}
	n.Ctime = t.now
	t.putNode(n)
}

// unknownJob refuses a command on a space that does not exist.
func unknownJob(name string) *metapb.Response {
	return metapb.Refuse(wire.StatusNotFound, "job %s has no space: `rfs job ls` lists those that there are", name)
}

func (js *jobs) extendJob(t *Tx, op *metapb.ExtendJob) *metapb.Response {
	x := js.find(op.GetName())
	if x == nil {
		return unknownJob(op.GetName())
	}
	n := t.readNode(rfs.InodeID(x.GetInode()))
	if n == nil {
		js.dropJob(t, x)
		return unknownJob(op.GetName())
	}
	x = proto.CloneOf(x)
	x.Until, x.Force = op.GetUntil(), op.GetForce()
	js.putJob(t, x)
	t.putExpiry(n, x)
	return js.answer(x)
}

// endJob ends a space. If the leader sent the command because the space had expired, endJob checks that again.
func (js *jobs) endJob(t *Tx, op *metapb.EndJob) *metapb.Response {
	x := js.find(op.GetName())
	if op.GetExpired() != 0 {
		x = js.spaces[rfs.InodeID(op.GetExpired())]
		if x == nil || !js.isOver(x, t.now) {
			return &metapb.Response{}
		}
	}
	parent := t.jobsDir()
	if x != nil && !t.hasDir(parent, x) {
		js.dropJob(t, x)
		x = nil
	}
	switch {
	case x == nil && op.GetExpired() != 0:
		return &metapb.Response{}
	case x == nil:
		return unknownJob(op.GetName())
	}
	old, x := x, proto.CloneOf(x)
	n, p := t.readNode(rfs.InodeID(x.GetInode())), t.findEntry(parent.Inode, []byte(x.GetName()))
	if op.GetUntil() > 0 {
		name, free := t.keptName(parent.Inode, x.GetLabel())
		if free.isFull() {
			return metapb.Refuse(wire.StatusNoSpace, "%d spaces of job %s are kept already: end one (rfs job ls)", maxKept, x.GetLabel())
		}
		t.putEntry(parent.Inode, free, []byte(name), n)
		t.delEntry(parent.Inode, p)
		t.touchDir(parent, 0)
		js.names.streams.note(t, unix.IN_MOVED_FROM, parent, p.ent.name, n)
		js.names.streams.note(t, unix.IN_MOVED_TO, parent, []byte(name), n)
		js.rates.lift(t, old.GetName())
		delete(js.byName, old.GetName())
		js.byName[name] = n.Inode
		t.noteWay(n.Inode)
		x.Name, x.Kept, x.Until, x.Force = name, true, op.GetUntil(), false
		js.putJob(t, x)
		t.putExpiry(n, x)
		return js.answer(x)
	}
	t.delEntry(parent.Inode, p)
	parent.Nlink--
	t.touchDir(parent, -1)
	js.names.streams.note(t, unix.IN_DELETE, parent, p.ent.name, n)
	delete(js.byName, old.GetName())
	js.rates.lift(t, old.GetName())
	x.Ended = true
	js.putJob(t, x)
	js.detach(t, n.Inode, n)
	return js.answer(x)
}

// keptName returns a free name, and its position, for a space that is kept after its job. The name has a "~", which
// the names of jobs cannot have.
func (t *Tx) keptName(parent rfs.InodeID, label string) (string, entryPos) {
	for i := 1; i <= maxKept; i++ {
		name := fmt.Sprintf("%s~%d", label, i)
		if p := t.findEntry(parent, []byte(name)); p.ent.typ == 0 {
			return name, p
		}
	}
	return "", entryPos{}
}

// detach unlinks a directory, and queues its names for RemoveFiles. A directory that is delegated for changes still
// counts as linked until RemoveFiles has recalled it, so that the service accepts the files that its holder has made.
func (js *jobs) detach(t *Tx, space rfs.InodeID, n *Inode) {
	if !js.cluster.has(placement.Version3) || !js.grants.conflicts(0, n.Inode, grant.Read) {
		n.Nlink = 0
	}
	n.Parent, n.Mode, n.Ctime = 0, attr.TypeDir, t.now
	t.lineage.named(n, 0, 0)
	js.names.catalog.end(t, n.Inode)
	t.putNode(n)
	js.putRemoved(t, space, n.Inode, 0)
	t.effects.Queued = true
}

// putRemoved notes that the names of a directory are to be removed, from a cookie on.
func (js *jobs) putRemoved(t *Tx, space, dir rfs.InodeID, cookie uint64) {
	t.set(keyOf(t.half, kRemoved).ino(space).ino(dir), binary.BigEndian.AppendUint64(nil, cookie))
	js.from[space] = min(js.from[space], dir)
}

// removedDir returns a directory of an ended space whose names are being removed, and the cookie up to which that is
// done.
func (js *jobs) removedDir(t *Tx, space rfs.InodeID) (dir rfs.InodeID, cookie uint64) {
	from := keyOf(t.half, kRemoved).ino(space).ino(js.from[space])
	err := t.scan(keyOf(t.half, kRemoved).ino(space), from, func(k, v []byte) (bool, error) {
		dir, cookie = inoAt(k[8:]), binary.BigEndian.Uint64(v)
		return false, nil
	})
	t.fail(err)
	js.from[space] = dir
	return dir, cookie
}

// removeFiles removes names of an ended space. The answer has Eof when none is left.
func (js *jobs) removeFiles(t *Tx, op *metapb.RemoveFiles) *metapb.Response {
	space := rfs.InodeID(op.GetSpace())
	x := proto.CloneOf(js.spaces[space])
	if !x.GetEnded() {
		return &metapb.Response{Eof: true}
	}
	for budget := removeStep; budget > 0; {
		dir, cookie := js.removedDir(t, space)
		if dir == 0 {
			js.dropJob(t, x)
			return &metapb.Response{Eof: true}
		}
		if js.grants.inTheWay(t, 0, dir) != 0 {
			break // the next command recalls the directory first
		}
		if cookie&atGhosts != 0 {
			budget -= js.removeGhosts(t, space, dir, cookie&^atGhosts, budget) + 1
			continue
		}
		found, more, group := js.removable(t, dir, cookie, budget)
		js.removeNames(t, space, dir, cookie, found, more)
		x.Removed += uint64(len(found))
		if budget -= len(found) + 1; group != 0 {
			break // the next command recalls the link group first
		}
	}
	js.putJob(t, x)
	return &metapb.Response{}
}

// A doomed is a directory entry that is about to be removed with its space.
type doomed struct {
	cookie uint64
	inode  rfs.InodeID
}

// removable returns the entries of a directory from a cookie on, limited to the number most, and whether more follow.
// It stops at a file whose link group is delegated, and returns that group.
func (js *jobs) removable(t *Tx, dir rfs.InodeID, cookie uint64, most int) (found []doomed, more bool, group rfs.InodeID) {
	// The scan begins after the tombstones of earlier steps.
	t.fail(t.entries(dir, cookie, func(at uint64, e dirent) (bool, error) {
		if more = len(found) == most; more {
			return false, nil
		}
		if group = js.grants.heldGroup(t, 0, e.inode); group == 0 {
			found = append(found, doomed{at, e.inode})
		}
		more = group != 0
		return !more, nil
	}))
	return found, more, group
}

// removeNames removes the found entries from a directory. It deletes the directory too, unless entries or ghosts may
// be left.
func (js *jobs) removeNames(t *Tx, space, dir rfs.InodeID, cookie uint64, found []doomed, more bool) {
	d, left := t.readNode(dir), int64(0)
	for _, e := range found {
		t.del(t.entryKey(dir, e.cookie))
		cookie = e.cookie
		if e.inode == 0 {
			continue // a placeholder
		}
		left++
		if n := t.readNode(e.inode); n != nil && n.IsDir() {
			js.detach(t, space, n)
		} else if n != nil {
			js.names.dropLink(t, n)
		}
	}
	if !more && js.names.trash.within(t, d) != nil {
		more, cookie = true, atGhosts
	}
	if more {
		js.putRemoved(t, space, dir, cookie)
		d.Nlink = 0
		t.touchDir(d, -left)
		return
	}
	js.dropRemoved(t, space, dir)
}

// atGhosts is a bit that no cookie has. In the stored progress of a directory it means that all entries are gone, and
// that the other bits are the hash up to which its ghosts are gone.
const atGhosts = 1 << 63

// removeGhosts frees ghosts of a directory, limited to the number most, and returns how many. If it finds fewer than
// that, it deletes the directory too.
func (js *jobs) removeGhosts(t *Tx, space, dir rfs.InodeID, hash uint64, most int) int {
	var found []ghost
	if d := t.readAnyNode(dir); d != nil {
		found = t.ghostsIn(d.origin(), hash, most)
	}
	for i := range found {
		g := &found[i]
		if n := t.readAnyNode(g.inode); n != nil && n.IsDir() {
			js.names.trash.removeGhost(t, g, n)
			t.putQuietly(n)
			js.putRemoved(t, space, n.Inode, atGhosts)
		} else {
			js.names.dropGhost(t, g, n)
		}
	}
	if len(found) == most {
		js.putRemoved(t, space, dir, atGhosts|found[most-1].hash)
	} else {
		js.dropRemoved(t, space, dir)
	}
	return len(found)
}

// dropRemoved deletes a directory whose names are gone.
func (js *jobs) dropRemoved(t *Tx, space, dir rfs.InodeID) {
	t.del(keyOf(t.half, kRemoved).ino(space).ino(dir))
	if d := t.readAnyNode(dir); d != nil {
		if d.isStub() {
			js.names.intents.removeAll(t, d.Inode, d.group())
		}
		js.names.dropNode(t, d)
	}
}

// mount notes that a session uses the space of a job.
func (js *jobs) mount(t *Tx, id rfs.SessionID, x *metapb.Job) {
	m := jobMount{rfs.InodeID(x.GetInode()), x.GetLabel()}
	js.mounts[id] = m
	e := codec.NewEncoder(8 + len(m.label))
	e.U64(uint64(m.space))
	t.set(keyOf(t.half, kMount).u32(uint32(id)), append(e, m.label...))
}

func (js *jobs) unmount(t *Tx, id rfs.SessionID) {
	if _, ok := js.mounts[id]; ok {
		delete(js.mounts, id)
		t.del(keyOf(t.half, kMount).u32(uint32(id)))
	}
}

func (js *jobs) loadMount(k, v []byte) error {
	d := codec.NewDecoder(v)
	m := jobMount{space: rfs.InodeID(d.U64())}
	m.label = string(d.Rest())
	js.mounts[sessionAt(k)] = m
	return d.End("mount of a job's space")
}

func (js *jobs) mountsOf(space rfs.InodeID) (n uint32) {
	for _, m := range js.mounts {
		if m.space == space {
			n++
		}
	}
	return n
}

// isOver reports whether a space has expired and should be ended now. A mounted space outlives its expiry until the
// last client unmounts, unless it has Force.
func (js *jobs) isOver(x *metapb.Job, now int64) bool {
	return !x.GetEnded() && x.GetUntil() > 0 && x.GetUntil() <= now && (x.GetForce() || js.mountsOf(rfs.InodeID(x.GetInode())) == 0)
}

// answer returns the answer to a command on a space.
func (js *jobs) answer(x *metapb.Job) *metapb.Response {
	return &metapb.Response{Jobs: []*metapb.Job{js.describeJob(x, js.mountsOf(rfs.InodeID(x.GetInode())))}}
}

func (js *jobs) describeJob(x *metapb.Job, mounts uint32) *metapb.Job {
	x = proto.CloneOf(x)
	x.Mounts = mounts
	if a := js.accounts.byID[rfs.InodeID(x.GetInode())]; a != nil {
		used := js.accounts.usedEverywhere(rfs.InodeID(x.GetInode()))
		x.LimitBytes, x.LimitFiles, x.UsedBytes, x.UsedFiles = a.limit.Bytes, a.limit.Files, used.Bytes, used.Files
	}
	return x
}

// listJobs returns the spaces of one job or of all jobs, sorted by name. It omits spaces whose directory an
// administrator has removed or moved.
func (js *jobs) listJobs(op *metapb.ListJobs) *metapb.Response {
	if len(op.GetSpaces()) > 0 {
		return js.accountsOfSpaces(op)
	}
	js.mu.RLock()
	rep, v := js.recordedJobs(op), js.view()
	r := reader{r: v.r, half: js.half, cache: new(cache)}
	js.mu.RUnlock() // do not hold the lock while reading the disk
	defer v.Close()
	parent, err := r.find(rfs.RootInode, []byte(JobsDir))
	js.mu.RLock()
	hidden := js.grants.conflicts(0, parent.ent.inode, grant.Read)
	js.mu.RUnlock()
	if hidden {
		return &metapb.Response{Delegated: uint64(parent.ent.inode)}
	}
	rep.Jobs = slices.DeleteFunc(rep.Jobs, func(x *metapb.Job) bool {
		if x.GetEnded() || err != nil {
			return false
		}
		var p entryPos
		p, err = r.find(parent.ent.inode, []byte(x.GetName()))
		return p.ent.inode != rfs.InodeID(x.GetInode())
	})
	if err != nil {
		return metapb.Refuse(wire.StatusIO, "/%s not read: %v", JobsDir, err)
	}
	return rep
}

// recordedJobs returns the records of the spaces that op asks for. mu is held.
func (js *jobs) recordedJobs(op *metapb.ListJobs) *metapb.Response {
	mounts := map[rfs.InodeID]uint32{}
	for _, m := range js.mounts {
		mounts[m.space]++
	}
	rep := &metapb.Response{}
	for x := range maps.Values(js.spaces) {
		if op.GetName() == "" || op.GetName() == x.GetName() || op.GetName() == x.GetLabel() {
			rep.Jobs = append(rep.Jobs, js.withGroups(js.describeJob(x, mounts[rfs.InodeID(x.GetInode())])))
		}
	}
	slices.SortFunc(rep.Jobs, func(a, b *metapb.Job) int {
		return cmp.Or(cmp.Compare(a.GetName(), b.GetName()), cmp.Compare(a.GetInode(), b.GetInode()))
	})
	return rep
}

// DueJobs returns the spaces that should be ended now, and the ended spaces whose files remain to be removed. now is
// in ns since 1970.
func (js *jobs) DueJobs(now int64) (over, removed []rfs.InodeID) {
	js.mu.RLock()
	defer js.mu.RUnlock()
	for ino, x := range js.spaces {
		switch {
		case x.GetEnded():
			removed = append(removed, ino)
		case js.isOver(x, now):
			over = append(over, ino)
		}
	}
	return over, removed
}

const (
	// endsSoon is how long before its end a space is reported as ending. Spaces with a shorter lifetime are not
	// reported.
	endsSoon = 24 * time.Hour
	// maxEnding is how many such spaces are reported.
	maxEnding = 10
)

// EndingJobs returns up to maxEnding spaces that end within a day, the earliest first. It omits spaces that were kept
// after their job. now is in ns since 1970.
func (js *jobs) EndingJobs(now int64) (out []*metapb.Job) {
	js.mu.RLock()
	defer js.mu.RUnlock()
	var soon []*metapb.Job
	for _, x := range js.spaces {
		if until := x.GetUntil(); until > 0 && until-now <= int64(endsSoon) && until-x.GetMade() > int64(endsSoon) && !x.GetKept() && !x.GetEnded() {
			soon = append(soon, x)
		}
	}
	slices.SortFunc(soon, func(a, b *metapb.Job) int {
		return cmp.Or(cmp.Compare(a.GetUntil(), b.GetUntil()), cmp.Compare(a.GetName(), b.GetName()))
	})
	for _, x := range soon[:min(len(soon), maxEnding)] {
		out = append(out, js.answer(x).GetJobs()...)
	}
	return out
}

// JobOf returns the job for which a session works, or "".
func (js *jobs) JobOf(id rfs.SessionID) string {
	js.mu.RLock()
	defer js.mu.RUnlock()
	return js.mounts[id].label
}

// JobClients returns the number of sessions of each job. Sessions without a job are counted under "".
func (js *jobs) JobClients() map[string]int {
	js.mu.RLock()
	defer js.mu.RUnlock()
	n := map[string]int{"": len(js.sessions.live) - len(js.mounts)}
	for _, m := range js.mounts {
		n[m.label]++
	}
	return n
}
