package attr

import (
	"fmt"
	"strings"
	"time"

	"rfs"
	"rfs/raftmeta/metapb"
)

// JobSpec describes a job space to create.
type JobSpec struct {
	Name     string // number of the job, or any name of letters, digits and "._-"
	UID, GID uint32
	Pool     string        // "": inherit the pool of /jobs
	TTL      time.Duration // 0: for ever
	Force    bool          // end the space after TTL even if it is mounted
	Limit    Quota         // 0: none
	Birth    Birth
}

// JobState is the stage of a space's life cycle.
type JobState string

const (
	JobActive   JobState = "active"
	JobKept     JobState = "kept"     // the job has ended, and its files can still be read
	JobRemoving JobState = "removing" // the files are being removed
)

// JobSpace is the space of a job.
type JobSpace struct {
	Name    string      `json:"name"`
	Job     string      `json:"job"` // label for its clients' statistics; Name differs after the job ends
	State   JobState    `json:"state"`
	Path    string      `json:"path,omitempty"` // empty while the files are being removed
	Inode   rfs.InodeID `json:"inode"`
	UID     uint32      `json:"uid"`
	GID     uint32      `json:"gid"`
	Pool    rfs.PoolID  `json:"pool_id"`
	Created time.Time   `json:"created"`
	Expires *time.Time  `json:"expires,omitempty"` // nil: never
	Force   bool        `json:"force,omitempty"`   // it expires even if it is mounted
	Mounts  int         `json:"mounts"`            // clients that have mounted it
	Removed uint64      `json:"removed,omitempty"` // files and directories, so far
	Limit   Quota       `json:"limit"`             // 0: none
	Used    Quota       `json:"used"`
	Flow    Flow        `json:"flow,omitzero"` // I/O on its files since the leader was elected

	Group  uint32 `json:"group,omitempty"`  // the Raft group that has its directory
	Spread bool   `json:"spread,omitempty"` // as in Birth
	// MostInGroup is the most of Used.Files that one group has, if the space is spread. It is 0 if that is not known.
	MostInGroup int64 `json:"most_files_in_a_group,omitempty"`
	// Unanswered says that this group has not answered, so that Used and Flow are not known.
	Unanswered bool `json:"unanswered,omitempty"`
	// Spared is the time before which no sweep may end the space, because it stems from recovered metadata.
	Spared *time.Time `json:"spared_until,omitempty"`
}

// JobFromPB converts a message to a JobSpace.
func JobFromPB(x *metapb.Job) JobSpace {
	j := JobSpace{
		Name: x.GetName(), Job: x.GetLabel(), State: JobActive, Path: "/jobs/" + x.GetName(), Inode: rfs.InodeID(x.GetInode()),
		UID: x.GetUid(), GID: x.GetGid(), Pool: rfs.PoolID(x.GetPool()), Created: time.Unix(0, x.GetMade()),
		Force: x.GetForce(), Mounts: int(x.GetMounts()), Removed: x.GetRemoved(), Spread: x.GetSpread(),
		Limit: Quota{x.GetLimitBytes(), x.GetLimitFiles()}, Used: Quota{x.GetUsedBytes(), x.GetUsedFiles()},
		MostInGroup: x.GetMostInGroup(),
	}
	if f := x.GetFlow(); f != nil {
		j.Flow = Flow{f.GetReads(), f.GetRead(), f.GetFetched(), f.GetWrites(), f.GetWritten(), f.GetStored()}
	}
	if x.GetUntil() > 0 {
		j.Expires = new(time.Unix(0, x.GetUntil()))
	}
	if x.GetSpared() > 0 {
		j.Spared = new(time.Unix(0, x.GetSpared()))
	}
	if x.GetKept() {
		j.State = JobKept
	}
	if x.GetEnded() {
		j.State, j.Path = JobRemoving, ""
	}
	return j
}

// A RateLimit bounds what all clients together do for a job or for a user. A rate of 0 is no limit.
type RateLimit struct {
	Job       string  `json:"job,omitempty"`
	UID       *uint32 `json:"uid,omitempty"`    // nil in the limit of a job
	Ops       int64   `json:"ops_per_second"`   // requests to the metadata service
	Bandwidth int64   `json:"bytes_per_second"` // read and written together
}

// maxJobName leaves room for the suffix that is appended to the name of a kept space.
const maxJobName = rfs.MaxName - 5

// CheckJobName returns what is wrong with the name of a new space.
func CheckJobName(name string) error {
	const letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_"
	if name == "" || len(name) > maxJobName || strings.Trim(name, letters+".-") != "" || !strings.Contains(letters, name[:1]) {
		return fmt.Errorf("job %q: want a name of up to %d letters, digits and \"._-\" that begins with a letter, a digit or \"_\": %w", name, maxJobName, rfs.ErrInvalid)
	}
	return nil
}
