// Package subtree is the client side of the requests that cover a whole directory tree: scans, the trash, snapshots
// and the stream of changes. It holds the cursors, so that neither a mount nor a replica keeps state between two
// requests.
//
//	rfs find, du --by, trash, purge, watch, wait         rfsclient
//	                        Opener: path -> Scope <---------'
//	                            |
//	   with a key: session.Client ----------------------+--> metadata service, which checks the permissions
//	   without: access.Anchor, and the mount adds ids ---'
package subtree

import (
	"bytes"
	"context"
	"errors"
	"path"
	"slices"
	"strings"

	"rfs"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A Scope is the file or tree that a request is about. It consists of an existing directory, and the names that lead
// from there to the path.
type Scope struct {
	Service    access.Service
	Path       string // as the user gave it
	Dir        rfs.InodeID
	Below      [][]byte
	IsDir      bool   // the path names a directory
	Mount      uint64 // tells the mounts of this host apart
	InSnapshot bool   // the path is in a snapshot, for which the service answers no subtree requests
	Close      func()
}

// An Opener returns the scope of an existing path. If follow is true, it follows a final symbolic link.
type Opener func(ctx context.Context, path string, follow bool) (*Scope, error)

// ByNames returns the Opener of a client that has a key, and looks paths up with walk.
func ByNames(s access.Service, walk func(ctx context.Context, path string, follow bool) (attr.Attr, error)) Opener {
	return func(ctx context.Context, name string, follow bool) (*Scope, error) {
		p := &Scope{Service: s, Path: name, Close: func() {}}
		a, err := walk(ctx, name, follow)
		if p.IsDir = a.IsDir(); err == nil && !p.IsDir {
			dir, last := split(name)
			p.Below = [][]byte{[]byte(last)}
			a, err = walk(ctx, dir, true)
		}
		p.Dir, p.InSnapshot = a.Inode, attr.IsSnapshot(a.Inode)
		return p, err
	}
}

// split splits a path into its directory and its last name. The name is empty if the path ends in "." or "..".
func split(name string) (dir, last string) {
	dir, last = path.Split(strings.TrimRight(name, "/"))
	if last == "." || last == ".." {
		return name, ""
	}
	if dir == "" {
		dir = "."
	}
	return dir, last
}

// Nearest returns the scope of a path that need not exist. The scope's directory is the nearest ancestor that does
// exist.
func (open Opener) Nearest(ctx context.Context, name string, follow bool) (*Scope, error) {
	p, err := open(ctx, name, follow)
	if _, last := split(name); !access.IsMissing(err) || last == "" {
		return p, err
	}
	return open.inParent(ctx, name)
}

func (open Opener) inParent(ctx context.Context, name string) (*Scope, error) {
	dir, last := split(name)
	p, err := open.Nearest(ctx, dir, true)
	if err == nil {
		p.Path, p.Below, p.IsDir = name, append(p.Below, []byte(last)), false
	}
	return p, err
}

// Removed is like Nearest, for searching the trash. The scope starts at the parent, because that is where a removed
// directory of the same name would be.
func (open Opener) Removed(ctx context.Context, name string) (*Scope, error) {
	p, err := open.Nearest(ctx, name, false)
	if _, last := split(name); err != nil || len(p.Below) > 0 || last == "" {
		return p, err
	}
	up, err := open.inParent(ctx, name)
	if err == nil && up.Mount == p.Mount {
		p.Close()
		return up, nil
	} else if err == nil {
		up.Close()
	}
	return p, nil // the path is a mount point, or its parent is not accessible
}

// below returns the path from the directory to the scope.
func (p *Scope) below() string { return string(bytes.Join(p.Below, []byte("/"))) }

// Name converts a path relative to the scope's directory into the form in which the user gave the scope.
func (p *Scope) Name(found string) string {
	rest, ok := strings.CutPrefix(found, p.below())
	if rest = strings.TrimPrefix(rest, "/"); !ok || rest == "" {
		return p.Path
	}
	return strings.TrimSuffix(p.Path, "/") + "/" + rest
}

var errInSnapshot = errors.New("it is in a snapshot: name the path that it has in the present")

func (p *Scope) ask(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	if p.InSnapshot {
		return nil, errInSnapshot
	}
	q.Dir, q.Bytes = uint64(p.Dir), access.PageBytes
	return p.Service.AskSubtree(ctx, q)
}

func (p *Scope) change(ctx context.Context, cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error) {
	if p.InSnapshot && cmd.GetSalvage() == nil {
		return nil, errInSnapshot
	}
	cmd.Dir = uint64(p.Dir)
	return p.Service.ChangeSubtree(ctx, cmd)
}

// Scan scans the scope, and calls page with each page of results. A name that does not move during the scan is found
// exactly once.
func (p *Scope) Scan(ctx context.Context, scan *metapb.Scan, page func(*metapb.SubtreeReply) error) error {
	for scan.Below, scan.Cursor = slices.Clone(p.Below), nil; ; {
		rep, err := p.ask(ctx, &metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_Scan{Scan: scan}})
		if err == nil {
			err = page(rep)
		}
		if scan.Cursor = rep.GetCursor(); err != nil || scan.Cursor == nil {
			return err
		}
	}
}

// Rules returns the trash settings and the purge rules that apply to the scope.
func (p *Scope) Rules(ctx context.Context) (*metapb.SubtreeReply, error) {
	return p.ask(ctx, &metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_GetRules{GetRules: &metapb.GetRules{Below: p.Below}}})
}

// Settings is Rules with the size of the trash in all Raft groups. It fails if one of them does not answer.
func (p *Scope) Settings(ctx context.Context) (*metapb.SubtreeReply, error) {
	return p.ask(ctx, &metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_GetRules{GetRules: &metapb.GetRules{Below: p.Below, Total: true}}})
}

// Itself returns an error unless the scope is its directory itself, rather than a name below it.
func (p *Scope) Itself() error {
	switch {
	case !p.IsDir:
		return rfs.ErrNotDir
	case len(p.Below) > 0: // the user may not read the directory, so an ancestor was opened
		return rfs.ErrAccess
	}
	return nil
}
