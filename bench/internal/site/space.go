package site

import (
	"bytes"
	"context"
	"errors"
	"strconv"

	"rfs"
	"rfs/bench/internal/harness"
	"rfs/client"
	"rfs/raftmeta/attr"
)

// The jobs belong to different users, and have a quota that no load comes near.
var (
	stormJob = attr.JobSpec{Name: "storm", UID: 1001, GID: 1001, Limit: attr.Quota{Bytes: 1 << 50, Files: 1e10}}
	quietJob = attr.JobSpec{Name: "quiet", UID: 1002, GID: 1002, Limit: stormJob.Limit}
)

const (
	dataSize  = 16 * mib
	fanOut    = 8 // each directory of the tree has so many files, and the inner ones so many directories
	treeDepth = 2
)

// A space has the files of a job on which the loads work.
type space struct {
	Root  rfs.InodeID
	Tree  rfs.InodeID   // stands for the job's software; nobody changes it
	Data  rfs.InodeID   // a file of dataSize
	Files []rfs.InodeID // empty files, whose directory no client looks at, so that it is never delegated
	Homes []rfs.InodeID // an empty directory for each busy client
}

// makeSpace makes and fills the space of a job. Its session ends, so it leaves no grants behind.
func makeSpace(ctx context.Context, c *harness.Cluster, job attr.JobSpec, homes int) (s space, err error) {
	var own harness.Client
	defer func() { err = errors.Join(err, own.Disconnect(ctx)) }()
	if own.Conn, err = c.Connect(); err != nil {
		return s, err
	}
	made, err := own.Conn.Meta.CreateJob(ctx, job)
	if err != nil {
		return s, err
	}
	if own.FS, err = own.Conn.Files(ctx); err != nil {
		return s, err
	}
	m := maker{fs: own.FS, job: job}
	s.Root, s.Tree = made.Inode, m.one(ctx, made.Inode, "tree", attr.TypeDir)
	m.tree(ctx, s.Tree, treeDepth)
	s.Files = m.many(ctx, m.one(ctx, s.Root, "files", attr.TypeDir), "f", attr.TypeFile, 1000)
	s.Homes = m.many(ctx, m.one(ctx, s.Root, "homes", attr.TypeDir), "d", attr.TypeDir, homes)
	if m.err != nil {
		return s, m.err
	}
	s.Data, err = writeFile(ctx, own.FS, job, s.Root, "data", payload(dataSize))
	return s, err
}

// A maker makes names until its first error.
type maker struct {
	fs  *client.FS
	job attr.JobSpec
	err error
}

func (m *maker) tree(ctx context.Context, dir rfs.InodeID, depth int) {
	m.many(ctx, dir, "f", attr.TypeFile, fanOut)
	if depth > 0 {
		for _, sub := range m.many(ctx, dir, "d", attr.TypeDir, fanOut) {
			m.tree(ctx, sub, depth-1)
		}
	}
}

func (m *maker) many(ctx context.Context, dir rfs.InodeID, prefix string, kind uint32, n int) (all []rfs.InodeID) {
	for i := range n {
		all = append(all, m.one(ctx, dir, prefix+strconv.Itoa(i), kind))
	}
	return all
}

func (m *maker) one(ctx context.Context, dir rfs.InodeID, name string, kind uint32) rfs.InodeID {
	var a attr.Attr
	if m.err == nil {
		a, m.err = m.fs.Mknod(ctx, dir, name, attr.MknodSpec{Mode: kind | 0o755, UID: m.job.UID, GID: m.job.GID})
	}
	return a.Inode
}

func newFile(job attr.JobSpec) attr.CreateSpec {
	return attr.CreateSpec{Mode: 0o644, UID: job.UID, GID: job.GID, Excl: true}
}

// writeFile makes a durable file.
func writeFile(
	ctx context.Context, fs *client.FS, job attr.JobSpec, dir rfs.InodeID, name string, p []byte,
) (rfs.InodeID, error) {
	f, a, err := fs.Create(ctx, dir, name, newFile(job), client.OpenWrite)
	if err != nil {
		return 0, err
	}
	_, err = f.WriteAt(ctx, p, 0)
	return a.Inode, errors.Join(err, f.Sync(ctx), f.Close(ctx))
}

// payload returns bytes that cannot be stored as a hole.
func payload(n int) []byte { return bytes.Repeat([]byte{'x'}, n) }
