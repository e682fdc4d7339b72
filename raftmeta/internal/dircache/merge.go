package dircache

import (
	"maps"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// The Create of a new file usually waits in the backlog for 10 ms or more. Programs often change the file in that
// time: tar sets its times, and others write it under a temporary name and rename it. These changes merge into the
// Create, so that the service gets one command for the file.

// maxMerged bounds the changes that merge into a command.
const maxMerged = 16

// merge adds a change to the command that makes its file. It returns false if the change needs a command of its own.
// mu is held.
func (q *Backlog) merge(d *deferred) bool {
	m := q.made[d.on[2]]
	if m == nil || m.sealed || !d.merges || d.on[3] != 0 || len(m.create.Then) == maxMerged {
		return false
	}
	switch op := d.cmd.GetOp().(type) {
	case *metapb.Command_Setattr:
		if op.Setattr.Size != nil || op.Setattr.GetTag() != nil {
			return false
		}
	case *metapb.Command_Setxattr:
	case *metapb.Command_Rename:
		dir := rfs.InodeID(op.Rename.GetNewParent())
		if op.Rename.GetParent() != uint64(dir) || m.create.GetParent() != uint64(dir) || m.create.GetOver() != 0 || q.named > m.number {
			return false // the rename must not overtake a later change of names
		}
		q.touch(dir, d.cmd.GetTime())
	default:
		return false
	}
	m.create.Then = append(m.create.Then, d.cmd)
	return true
}

// seal notes a change that has a command of its own. Later changes of the same inodes must not overtake it by merging
// into earlier commands. q.mu is held.
func (q *Backlog) seal(d *deferred) {
	if m := q.made[d.on[2]]; m != nil {
		m.sealed = true
	}
	for _, ino := range d.on {
		delete(q.touched, ino)
	}
	if d.cmd.GetUnlink() == nil && d.cmd.GetRename() == nil {
		return
	}
	from := attr.Subjects(d.cmd)[0]
	q.vacated[spot{rfs.InodeID(from.Inode), string(from.Name)}] = q.added
	if len(q.vacated) > maxBacklog {
		maps.DeleteFunc(q.vacated, func(_ spot, number uint64) bool { return number <= q.told })
	}
}

// touch adds a command that sets a directory's mtime to the time of a merged rename, or updates the last such
// command. q.mu is held.
func (q *Backlog) touch(dir rfs.InodeID, at int64) {
	if cmd := q.touched[dir]; cmd != nil {
		cmd.Time, *cmd.GetSetattr().Mtime = at, at
		return
	}
	cmd := &metapb.Command{Time: at, Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: uint64(dir), Mtime: new(at)}}}
	q.append(deferred{cmd: cmd, on: concerns{dir}})
	q.touched[dir] = cmd
}
