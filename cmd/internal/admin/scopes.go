package admin

import (
	"cmp"
	"context"
	"errors"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/access"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
	"rfs/transport"
)

// Scopes returns the Opener for paths in the cluster.
func (f *Files) Scopes() subtree.Opener {
	return subtree.ByNames(f.Cluster.Meta, func(ctx context.Context, path string, follow bool) (attr.Attr, error) {
		if follow {
			return f.Walk(ctx, path)
		}
		return f.WalkNoFollow(ctx, path)
	})
}

// Scopes returns the Opener for local paths. If m.Timeout is 0, it waits for the mount indefinitely.
func (m *Mounts) Scopes() subtree.Opener {
	return func(ctx context.Context, path string, follow bool) (*subtree.Scope, error) {
		p, err := access.LeaveBehind(ctx, m.Timeout, func() (*control.Handle, error) { return (&control.Client{Answered: func() {}}).Open(path, follow) })
		if err != nil {
			return nil, err
		}
		return &subtree.Scope{
			Service: access.ThroughMount(p, m.Timeout), Path: path, Below: p.Below(), IsDir: p.Stat.Mode&unix.S_IFMT == unix.S_IFDIR, Mount: p.Stat.Mnt_id, Close: p.Close,
			InSnapshot: attr.IsSnapshot(rfs.InodeID(p.Stat.Ino)),
		}, nil
	}
}

// Plain strips the context from an error of the metadata service, and leaves only the service's own message.
func Plain(err error) error {
	if refusal, ok := errors.AsType[*transport.StatusError](err); ok {
		return plain{refusal}
	}
	return err
}

type plain struct{ *transport.StatusError }

func (p plain) Error() string { return cmp.Or(p.Detail, p.Status.String()) }
func (p plain) Unwrap() error { return p.StatusError }

// At returns the location of a path in the cluster. Only one goroutine may call it.
func (f *Files) At(path string) access.Location {
	if f.direct == nil {
		f.direct = access.NewCluster(f.FS, f.Cluster.Meta)
	}
	return access.Location{Cluster: f.direct, Path: path}
}

// Check returns an error if a local path, which need not exist, is not on a mount of rfs.
func (m *Mounts) Check(ctx context.Context, path string) error {
	info, err := access.LeaveBehind(ctx, m.Timeout, func() (os.FileInfo, error) { return os.Lstat(strings.TrimRight(path, "/")) })
	if errors.Is(err, rfs.ErrUnavailable) {
		return err
	} else if err == nil && info.Mode().Type() == os.ModeSymlink {
		dir, _ := access.Location{Path: path}.Split()
		if _, err := m.splitAtMount(ctx, dir.Path); err == nil { // the link is on rfs, wherever it leads
			return nil
		}
	}
	if _, err := m.splitAtMount(ctx, path); !access.IsMissing(err) { // the command itself reports a missing path
		return err
	}
	return nil
}
