package keptmap

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"log/slog"
	"path/filepath"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// ErrOutdated means that the daemon's targets must stay down.
var ErrOutdated = errors.New("the metadata was recovered with an outdated cluster map")

// storePause is the least time between two writes of the file. A rebuild changes the map many times a second.
const storePause = time.Second

// Service is the metadata service.
type Service interface {
	Records(ctx context.Context, prefix, from string) iter.Seq2[*metapb.Record, error]
}

// A Keeper has the newest map of a storage daemon. Any goroutine may call its methods.
type Keeper struct {
	dir     string
	service Service
	log     *slog.Logger
	changed chan struct{}

	mu      sync.Mutex
	known   Known     // its Map is nil in a new daemon
	newest  rfs.Epoch // no older map replaces the known one; 0 after a recovery
	checked bool      // the last check has succeeded
}

// NewKeeper returns the Keeper of a state directory. It writes nothing until Run.
func NewKeeper(dir string, cluster rfs.UUID, service Service, log *slog.Logger) *Keeper {
	known, err := Read(dir, cluster)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("kept cluster map not read: it will be replaced", "dir", dir, "err", err)
	}
	k := &Keeper{dir: dir, service: service, log: log, changed: make(chan struct{}, 1), known: known}
	if known.Map != nil && known.Map.Has(withCertainGaps) { // every recovery then leaves a gap
		k.newest = known.Map.Epoch
	}
	return k
}

func (k *Keeper) current() Known {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.known
}

// Map returns the newest map, or nil in a new daemon.
func (k *Keeper) Map() *placement.Map { return k.current().Map }

// Check must succeed before a target registers, as each target has to after a recovery.
func (k *Keeper) Check(ctx context.Context) error {
	if m := k.current().Map; m == nil || !m.Has(withRecords) {
		return nil
	}
	return k.check(ctx)
}

func (k *Keeper) check(ctx context.Context) error {
	var gaps []Gap
	for r, err := range k.service.Records(ctx, RecordKey, "") {
		if err == nil {
			gaps, err = DecodeGaps(r.GetValue())
		}
		if err != nil {
			return err
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	i := k.known.contradicts(gaps)
	if k.checked = i < 0; !k.checked {
		return fmt.Errorf("%w, of epoch %d, and %s has epoch %d: leave this rfsd running, stop the metadata replicas, "+
			"and run `rfsd cluster recover` again", ErrOutdated, gaps[i].After, filepath.Join(k.dir, FileName),
			k.known.Map.Epoch)
	}
	if len(gaps) > 0 && !k.known.hasSeen(gaps[len(gaps)-1]) {
		k.newest = 0
	}
	k.known.Gaps = gaps
	return nil
}

// Admit must succeed before a target uses m. It calls the service only after a start or a recovery.
func (k *Keeper) Admit(ctx context.Context, m *placement.Map) error {
	k.mu.Lock()
	sure := k.checked && k.known.Map != nil && m.Epoch < k.known.Map.Epoch+placement.EpochLeap/2
	k.mu.Unlock()
	if !sure && m.Has(withRecords) {
		if err := k.check(ctx); err != nil {
			return err
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if m.Epoch > k.newest {
		k.known.Map, k.newest = m, m.Epoch
		pause.Signal(k.changed)
	}
	return nil
}

// Run stores new maps until ctx ends. No target waits for that, so a slow or full system disk stops none.
func (k *Keeper) Run(ctx context.Context) {
	for failed := false; ctx.Err() == nil || len(k.changed) > 0; pause.For(ctx, storePause) {
		select {
		case <-k.changed:
		case <-ctx.Done():
			continue
		}
		err := vfs.WriteFile(vfs.OS, k.dir, FileName, k.current().encode())
		if err != nil && !failed {
			k.log.Warn("cluster map not stored: trying again", "dir", k.dir, "err", err)
		}
		if failed = err != nil; failed && ctx.Err() == nil {
			pause.Signal(k.changed)
		}
	}
}

// Serve answers wire.OpKeptMap with a chunk of the encoded map.
func (k *Keeper) Serve(ctx context.Context, r transport.Request, arena metapb.Arena) {
	var q metapb.GetMap
	switch known := k.current(); {
	case !r.Peer().Role.IsMember():
		_ = r.Reply(wire.StatusPermission, nil, nil, 0)
	case metapb.Receive(ctx, r, arena, &q) != nil:
		_ = r.Reply(wire.StatusBadRequest, nil, nil, 0)
	case known.Map == nil:
		_ = r.Reply(wire.StatusNotFound, nil, nil, 0)
	default:
		rest := known.encode()
		rest = rest[min(q.GetOffset(), uint64(len(rest))):]
		n := min(len(rest), codec.MapChunk)
		_ = metapb.Reply(ctx, r, arena, wire.StatusOK, &metapb.Response{Value: rest[:n], Eof: n == len(rest)})
	}
}
