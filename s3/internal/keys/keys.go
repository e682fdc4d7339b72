// Package keys keeps the keys with which users sign their requests. They are records of the cluster, which only a
// member's cluster key can read.
//
// # Keys of S3
//
//	key/ACCESS   the value is JSON
//	  version 1, secret_key, uid, gid, groups, umask, created;
//	  if they apply: expires, comment, job and space (the inode of its directory)
package keys

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
	"rfs/s3/internal/expiry"
)

// A Key stands for a user.
type Key struct {
	Version int         `json:"version"`
	Access  string      `json:"access_key"`
	Secret  string      `json:"secret_key,omitempty"`
	UID     uint32      `json:"uid"`
	GID     uint32      `json:"gid"`
	Groups  []uint32    `json:"groups"`
	Umask   uint32      `json:"umask"`
	Created time.Time   `json:"created"`
	Expires *time.Time  `json:"expires,omitempty"`
	Comment string      `json:"comment,omitempty"`
	Job     string      `json:"job,omitempty"` // the key is for this job's space alone, and ends with the job
	Space   rfs.InodeID `json:"space,omitempty"`
}

const (
	records = "key/"
	version = 1
	// CacheTime is how long a gateway trusts what it has read of a key.
	CacheTime = 2 * time.Second
	// maxCached bounds the keys that a gateway remembers.
	maxCached = 1 << 14
)

// A Ring gives access to the S3 keys of a cluster. It is safe for concurrent use.
type Ring struct {
	Meta *session.Client

	mu     sync.RWMutex
	cached map[string]cached
}

type cached struct {
	key   *Key // nil if the key does not exist or is no longer valid
	until time.Time
}

// Create generates the access key and the secret of k, and stores it. The key expires after ttl, unless that is 0.
func (r *Ring) Create(ctx context.Context, k *Key, ttl time.Duration) error {
	now, err := expiry.Now(ctx, r.Meta)
	if err != nil {
		return err
	}
	if k.Created = now.Truncate(time.Second); ttl > 0 {
		k.Expires = new(now.Add(ttl))
	}
	if k.Job != "" {
		space, err := r.space(ctx, k.Job)
		if err != nil {
			return err
		} else if space == 0 {
			return fmt.Errorf("job %s has no space; `rfs job ls` lists those that there are: %w", k.Job, rfs.ErrNotFound)
		}
		k.Space = space
	}
	k.Version, k.Access, k.Secret = version, "RFS"+rand.Text()[:17], (rand.Text() + rand.Text())[:40]
	value, err := json.Marshal(k)
	if err != nil {
		return err
	}
	return r.Meta.PutRecord(ctx, records+k.Access, value)
}

// space returns the directory of a job that has not ended, or 0.
func (r *Ring) space(ctx context.Context, job string) (rfs.InodeID, error) {
	all, err := r.Meta.Jobs(ctx, job)
	if i := slices.IndexFunc(all, func(j attr.JobSpace) bool { return j.State == attr.JobActive }); i >= 0 {
		return all[i].Inode, nil
	}
	return 0, err
}

// Revoke removes a key, or fails with rfs.ErrNotFound.
func (r *Ring) Revoke(ctx context.Context, access string) error {
	return r.Meta.PutRecord(ctx, records+access, nil)
}

// List returns the keys that are valid.
func (r *Ring) List(ctx context.Context) ([]*Key, error) {
	valid, _, err := r.read(ctx, "")
	return valid, err
}

// Sweep removes the keys that have expired or whose job has ended.
func (r *Ring) Sweep(ctx context.Context) error {
	_, ended, err := r.read(ctx, "")
	for _, k := range ended {
		if err = r.Revoke(ctx, k.Access); err != nil && !errors.Is(err, rfs.ErrNotFound) {
			return err
		}
		err = nil
	}
	return err
}

// read returns the keys whose access key begins with prefix. It skips records in an unknown format, which later
// releases may write. A key that has expired is in neither list as long as a clock disagrees.
func (r *Ring) read(ctx context.Context, prefix string) (valid, ended []*Key, _ error) {
	now := sync.OnceValues(func() (time.Time, error) { return expiry.Now(ctx, r.Meta) })
	for record, err := range r.Meta.Records(ctx, records+prefix, "") {
		if err != nil {
			return nil, nil, err
		}
		k, space := new(Key), rfs.InodeID(0)
		if json.Unmarshal(record.GetValue(), k) != nil || k.Version != version {
			continue
		}
		if k.Job != "" {
			if space, err = r.space(ctx, k.Job); err != nil {
				return nil, nil, err
			}
		}
		expired := false
		if k.Expires != nil {
			at, err := now()
			if err != nil {
				return nil, nil, err
			}
			expired = at.After(*k.Expires)
		}
		if space != k.Space || expired && expiry.IsOver(ctx, r.Meta, *k.Expires) {
			ended = append(ended, k)
		} else if !expired {
			valid = append(valid, k)
		}
	}
	return valid, ended, nil
}

// accessLength is the length of all access keys.
const accessLength = 20

// Find returns a key that was valid at most CacheTime ago, or nil. The caller must not change it.
func (r *Ring) Find(ctx context.Context, access string) (*Key, error) {
	now := time.Now()
	r.mu.RLock()
	c := r.cached[access]
	r.mu.RUnlock()
	if now.Before(c.until) || len(access) != accessLength {
		return c.key, nil
	}
	valid, _, err := r.read(ctx, access)
	if err != nil {
		return nil, err
	}
	if c = (cached{until: now.Add(CacheTime)}); len(valid) > 0 {
		c.key = valid[0]
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cached == nil || len(r.cached) >= maxCached {
		r.cached = map[string]cached{}
	}
	r.cached[strings.Clone(access)] = c
	return c.key, nil
}
