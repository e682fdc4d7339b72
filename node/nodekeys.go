package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"rfs/internal/base/nodekey"
	"rfs/internal/base/pause"
	"rfs/internal/connect"
	"rfs/placement"
	"rfs/raftmeta/session"
)

const (
	keyMapEvery  = 100 * time.Millisecond // how long a keyCheck reuses a map, since a replica's map is behind a lock
	keyTimeEvery = 10 * time.Second       // how often it asks for the cluster's time
	keyTimeWait  = 2 * time.Second        // how long a set-up waits for the first answer
)

// A keyCheck decides which node keys a daemon accepts. The transport asks it before each request, so that it covers
// all replicas and targets. A refused client cannot renew its lease, and its session ends like that of a dead node.
//
// Revocations come with the cluster map. Expiry goes by the cluster's time, which the daemon carries forward on its
// monotonic clock. A daemon that has started and lacks either of them accepts no key that depends on it.
type keyCheck struct {
	d       *Daemon
	cmap    atomic.Pointer[reading[*placement.Map]]
	now     atomic.Pointer[reading[time.Time]]
	wanted  chan struct{} // signalled when a key with an expiry waits for the time
	hasTime chan struct{} // closed when now is set
}

// A reading is a value with the moment at which the daemon got it.
type reading[T any] struct {
	value T
	at    time.Time
}

// acceptNodeKeys must run before the daemon serves.
func (d *Daemon) acceptNodeKeys() {
	k := &keyCheck{d: d, wanted: make(chan struct{}, 1), hasTime: make(chan struct{})}
	d.network.Transport.AcceptNodeKeys(k.check)
	d.wg.Go(func() {
		select {
		case <-k.wanted:
			if err := k.followTime(d.ctx); err != nil && d.ctx.Err() == nil {
				d.log.Error("cannot ask for the cluster's time: node keys with an expiry are refused", "err", err)
			}
		case <-d.ctx.Done():
		}
	})
}

func (k *keyCheck) check(key nodekey.Label) error {
	switch m := k.newestMap(); {
	case m == nil:
		return nodekey.ErrUnsure
	case !m.Has(withNodeKeys): // nobody could revoke the key
		return errors.New("node keys need version 9 of the cluster: run `rfs cluster upgrade`")
	case m.Revokes(key.Name):
		return fmt.Errorf("the key %q is revoked: `rfs client key` on a server makes one under another name", key.Name)
	case key.Expires == 0:
		return nil
	}
	if k.now.Load() == nil {
		pause.Signal(k.wanted)
		pause.Until(k.d.ctx, keyTimeWait, k.hasTime)
	}
	switch now := k.now.Load(); {
	case now == nil:
		return nodekey.ErrUnsure
	case now.value.Add(time.Since(now.at)).Unix() >= key.Expires:
		return fmt.Errorf("the key %q expired at %s: `rfs client key` on a server makes a new one",
			key.Name, time.Unix(key.Expires, 0).Format(time.RFC3339))
	}
	return nil
}

// newestMap returns the newest map that the daemon's targets and replicas have had, or nil.
func (k *keyCheck) newestMap() (newest *placement.Map) {
	if last := k.cmap.Load(); last != nil {
		if newest = last.value; time.Since(last.at) < keyMapEvery {
			return newest
		}
	}
	var all []*placement.Map
	if k.d.meta != nil {
		all = append(all, k.d.meta.CachedMap())
	}
	if r := k.d.replica.Load(); r != nil {
		all = append(all, r.Map())
		for _, guest := range r.Guests() {
			all = append(all, guest.Map())
		}
	}
	for _, m := range all {
		if m != nil && m.Epoch > 0 && (newest == nil || m.Epoch >= newest.Epoch) {
			newest = m
		}
	}
	if newest != nil {
		k.cmap.Store(&reading[*placement.Map]{newest, time.Now()})
	}
	return newest
}

// followTime keeps k.now current until ctx ends.
func (k *keyCheck) followTime(ctx context.Context) error {
	d := k.d
	meta, err := session.NewClient(session.Config{Cluster: d.identity.ID, Replicas: connect.ParseAddrs(d.cfg.Cluster.Meta),
		Transport: d.network.Transport, Arena: d.metaMem, Logger: d.log})
	if err != nil {
		return err
	}
	for wait := time.Second; ctx.Err() == nil; pause.For(ctx, wait) {
		passed, _, err := meta.Time(ctx)
		if err != nil || passed.UnixNano() == 0 { // 0: the leader has not read a majority of the clocks
			d.log.Debug("the cluster's time is not known", "err", err)
		} else if k.now.Swap(&reading[time.Time]{passed, time.Now()}) == nil {
			close(k.hasTime)
			wait = keyTimeEvery
		}
	}
	return meta.Close(context.WithoutCancel(ctx))
}

// revokeAgain repeats the revocations of the daemon's kept map that a later map m lacks, and returns a map with them.
// A recovery forgets revocations if it hears from no daemon that knows them.
func (d *Daemon) revokeAgain(ctx context.Context, m *placement.Map) (*placement.Map, error) {
	kept := d.maps.Map()
	if kept == nil || m.Epoch <= kept.Epoch || slices.Equal(m.RevokedKeys, kept.RevokedKeys) {
		return m, nil
	}
	lost := slices.DeleteFunc(slices.Clone(kept.RevokedKeys), m.Revokes)
	if len(lost) == 0 {
		return m, nil
	}
	if !m.Has(withNodeKeys) {
		d.log.Error("a recovery has forgotten revoked keys: revoke them again after `rfs cluster upgrade`", "keys", lost)
		return m, nil
	}
	d.log.Warn("a recovery has forgotten revoked keys: revoking them again", "keys", lost)
	if err := d.meta.RevokeKeys(ctx, lost...); err != nil {
		return nil, err
	}
	return d.meta.RefreshMap(ctx)
}
