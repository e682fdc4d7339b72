package control

import (
	"errors"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/raftmeta/attr"
)

// A Job is the space of a job, with the name of its pool.
type Job struct {
	attr.JobSpace
	PoolName string
}

// JobArgs asks for a page of the spaces of a job.
type JobArgs struct {
	Name string
	Skip int // how many spaces the earlier pages had
}

// Jobs returns the spaces of a job that the user may enter, and that hold the handle's path or lie below it. Their
// paths are local.
func (h *Handle) Jobs(name string) (all []Job, err error) {
	for {
		list, err := JobRequest.ask(h, JobArgs{name, len(all)})
		if errors.Is(err, unix.EPERM) {
			err = fmt.Errorf("%w: servers of an older release do not describe jobs to a mount with a client's key", rfs.ErrPermission)
		}
		if len(list) == 0 {
			return all, err
		}
		for _, j := range list {
			if j.Path == "/" {
				j.Path, _ = h.pathOf(j.Inode)
			} else if j.Path != "" {
				j.Path = filepath.Join(h.Path, j.Path)
			}
			all = append(all, j)
		}
	}
}
