package admin

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/nodekey"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/node"
	"rfs/placement"
)

// A NodeKey is a key file that MakeKeys has written.
type NodeKey struct {
	Name    string    `json:"name"`
	File    string    `json:"file"`
	Expires time.Time `json:"expires,omitzero"`
}

// MakeKeys writes dir/NAME.key for each name, after it has checked them all. With a ttl of 0 the keys never expire.
func MakeKeys(ctx context.Context, cl *node.Cluster, names []string, dir string, ttl time.Duration) ([]NodeKey, error) {
	m, err := cl.Meta.RefreshMap(ctx)
	if err != nil {
		return nil, err
	}
	if !m.Has(placement.Version9) {
		return nil, fmt.Errorf("node keys need version 9 of the cluster, which has version %d: "+
			"`rfs status` lists what is to be upgraded, then `rfs cluster upgrade`", m.Version)
	}
	var label nodekey.Label
	var expires time.Time
	if ttl > 0 {
		_, now, err := cl.Meta.Time(ctx)
		if err != nil {
			return nil, err
		}
		expires = now.Add(ttl).Truncate(time.Second)
		label.Expires = expires.Unix()
	}
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	keys, ids := make([]NodeKey, len(names)), make([]config.Identity, len(names))
	for i, name := range names {
		label.Name, keys[i] = name, NodeKey{name, filepath.Join(dir, name+".key"), expires}
		if ids[i], err = config.NodeIdentity(cl.Identity, label, time.Now()); err != nil {
			return nil, err
		}
		if m.Revokes(name) {
			return nil, fmt.Errorf("the name %q is revoked for good: choose another, like %[1]s.2", name)
		}
		if _, err := os.Lstat(keys[i].File); err == nil {
			return nil, fmt.Errorf("%s: %w: remove it, or choose another --dir", keys[i].File, rfs.ErrExist)
		}
	}
	err = os.MkdirAll(dir, 0o700)
	for i := 0; i < len(keys) && err == nil; i++ {
		err = ids[i].Write(keys[i].File)
	}
	return keys, err
}

// ShowKeys prints a table of new key files.
func ShowKeys(w io.Writer, keys []NodeKey) {
	t := cli.Table(w, "key", "file", "expires")
	for _, k := range keys {
		expires := "never"
		if !k.Expires.IsZero() {
			expires = k.Expires.Format(time.DateTime)
		}
		t.AppendRow([]any{k.Name, k.File, expires})
	}
	t.Render()
	fmt.Fprintln(w, "copy each file to /etc/rfs/cluster.key on its node")
}

// A Revocation is a revoked name with the sessions that were using it.
type Revocation struct {
	Name     string          `json:"name"`
	Sessions []rfs.SessionID `json:"sessions"`
}

// Revoke revokes the node keys with these names.
func Revoke(ctx context.Context, cl *node.Cluster, names []string) (all []Revocation, _ error) {
	sessions, err := cl.Meta.Sessions(ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		r := Revocation{name, []rfs.SessionID{}}
		for i := range sessions {
			if sessions[i].Key == name {
				r.Sessions = append(r.Sessions, sessions[i].ID)
			}
		}
		all = append(all, r)
	}
	return all, cl.Meta.RevokeKeys(ctx, names...)
}

// ShowRevocations prints what each revocation has hit, so that a misspelled name stands out.
func ShowRevocations(w io.Writer, all []Revocation) {
	for _, r := range all {
		effect := "no session was using it; `rfs client ls` shows the keys in use"
		if n := len(r.Sessions); n > 0 {
			effect = cli.Count(n, "session") + " will end within a lease"
		}
		fmt.Fprintf(w, "key %s is revoked: %s\n", r.Name, effect)
	}
}
