package control

import (
	"bytes"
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

var jobsPage = define("job", (*visit).jobs)

type jobArgs struct {
	Name string
	Skip int // spaces of the pages before
}

// jobs returns the spaces of a job that the caller sees from the place. Their paths begin there.
func (v *visit) jobs(args jobArgs) (found []Job, err error) {
	if args.Name == "" { // that would be all
		return nil, rfs.ErrInvalid
	}
	all, err := v.meta.Jobs(v.ctx, args.Name)
	var room page
	for _, space := range all {
		j := Job{JobSpace: space}
		if j.Path, err = v.pathOfSpace(&space); unlessHidden(err) != nil {
			return nil, err
		} else if err != nil {
			continue
		}
		if p := v.files.Map().Pool(j.Pool); p != nil {
			j.PoolName = p.Name
		}
		if args.Skip--; args.Skip >= 0 {
			continue
		}
		if !room.fits(j) {
			break
		}
		found = append(found, j)
	}
	return found, unlessHidden(err)
}

// pathOfSpace returns the path of a space from the place, if the caller may enter it. So a mount of one job shows no other.
func (v *visit) pathOfSpace(j *attr.JobSpace) (path string, err error) {
	root := v.at.Inode == rfs.RootInode
	switch {
	case j.State == attr.JobRemoving:
		if !root || !v.owns(&attr.Attr{UID: j.UID, GID: j.GID}) {
			return "", rfs.ErrAccess
		}
		return "", nil
	case v.at.Inode == j.Inode || v.at.Account == j.Inode:
		return "/", v.maySeeQuota(&v.at)
	case root:
		path = j.Path
	default: // the place may be the directory of all spaces
		path = "/" + j.Name
	}
	dir, err := v.walk(bytes.Split([]byte(path[1:]), []byte("/")))
	if err == nil && dir.Inode != j.Inode || errors.Is(err, rfs.ErrNotDir) { // else the error would give the job away
		err = rfs.ErrNotFound
	}
	if err != nil {
		return "", err
	}
	return path, v.maySeeQuota(&dir)
}

// Jobs returns the spaces of a job that the user may enter, and that hold the place or lie below it. Their paths are local.
func (p *Handle) Jobs(name string) (all []Job, err error) {
	for {
		list, err := jobsPage.ask(p, jobArgs{name, len(all)})
		if errors.Is(err, unix.EPERM) {
			err = fmt.Errorf("%w: servers of an older release do not describe jobs to a mount with a client's key", rfs.ErrPermission)
		}
		if len(list) == 0 {
			return all, err
		}
		for _, j := range list {
			if j.Path == "/" {
				j.Path, _ = p.pathOf(j.Inode)
			} else if j.Path != "" {
				j.Path = filepath.Join(p.Path, j.Path)
			}
			all = append(all, j)
		}
	}
}
