package controlserver

import (
	"bytes"
	"errors"

	"rfs"
	"rfs/internal/mountapi/control"
	"rfs/raftmeta/attr"
)

// jobs returns the spaces of a job that the caller sees from the subject. Their paths are relative to it.
func (c *call) jobs(args control.JobArgs) (found []control.Job, err error) {
	if args.Name == "" { // an empty name would list all jobs
		return nil, rfs.ErrInvalid
	}
	all, err := c.meta.Jobs(c.ctx, args.Name)
	var answer page
	for _, space := range all {
		j := control.Job{JobSpace: space}
		if j.Path, err = c.pathOfSpace(&space); unlessHidden(err) != nil {
			return nil, err
		} else if err != nil {
			continue
		}
		if p := c.files.Map().Pool(j.Pool); p != nil {
			j.PoolName = p.Name
		}
		if args.Skip--; args.Skip >= 0 {
			continue
		}
		if !answer.fits(j) {
			break
		}
		found = append(found, j)
	}
	return found, unlessHidden(err)
}

// pathOfSpace returns the path of a job's space relative to the subject, if the caller may enter the space. A mount of
// one job's space therefore reveals no other jobs.
func (c *call) pathOfSpace(j *attr.JobSpace) (path string, err error) {
	root := c.subject.Inode == rfs.RootInode
	switch {
	case j.State == attr.JobRemoving:
		if !root || !c.owns(&attr.Attr{UID: j.UID, GID: j.GID}) {
			return "", rfs.ErrAccess
		}
		return "", nil
	case c.subject.Inode == j.Inode || c.subject.Account == j.Inode:
		return "/", c.maySeeQuota(&c.subject)
	case root:
		path = j.Path
	default: // the subject may be the directory of all spaces
		path = "/" + j.Name
	}
	dir, err := c.walk(bytes.Split([]byte(path[1:]), []byte("/")))
	if err == nil && dir.Inode != j.Inode || errors.Is(err, rfs.ErrNotDir) { // another error would reveal that the job exists
		err = rfs.ErrNotFound
	}
	if err != nil {
		return "", err
	}
	return path, c.maySeeQuota(&dir)
}
