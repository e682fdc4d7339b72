package state

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/metapb"
)

// A space begins and ends without the readers of /jobs that the leader passes over (raftmeta/replica/jobreaders.go).

// arePassed reports whether a directory has only readers, and their grants are in the list.
func (g *grants) arePassed(dir rfs.InodeID, passed []uint64) bool {
	for _, o := range g.opens[dir] {
		if o.writers > 0 || !slices.Contains(passed, o.grant) {
			return false
		}
	}
	return true
}

func (t *Tx) waitsForJobsDir(cmd *metapb.Command, held rfs.InodeID) bool {
	if cmd.GetCreateJob() == nil && cmd.GetEndJob() == nil {
		return false
	}
	d := t.jobsDir()
	return d != nil && d.Inode == held
}

// withPassed returns the command of an intent with the newer list of the command that ends the intent.
func withPassed(cmd, outer *metapb.Command) *metapb.Command {
	if len(outer.GetPassed()) > 0 {
		cmd = proto.CloneOf(cmd)
		cmd.Passed = outer.GetPassed()
	}
	return cmd
}

// JobsDir returns the number of /jobs and the Raft index of its last change, or zeros.
func (s groupView) JobsDir() (dir rfs.InodeID, change uint64) {
	v := s.View()
	defer v.Close()
	r := reader{r: v.r, half: v.half, cache: new(cache)}
	if p, err := r.find(rfs.RootInode, []byte(JobsDir)); err == nil && p.ent.typ != 0 {
		if n, _ := r.node(p.ent.inode); n != nil { // the store reports its errors itself
			return n.Inode, n.Change
		}
	}
	return 0, 0
}

// IsOnlyRead reports whether no session has a directory delegated for changes.
func (s groupView) IsOnlyRead(dir rfs.InodeID) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return !s.grants.conflicts(0, dir, grant.Read)
}
