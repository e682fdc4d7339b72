package group

import (
	"sync"
	"time"

	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// backupReader holds the backup that a client is reading. Only one backup runs at a time.
type backupReader struct {
	mu   sync.Mutex
	id   uint64 // 0 if no backup is running
	view View
	seq  uint64 // number of the next chunk
	at   []byte // key at which the next chunk begins; nil if there is none
	last []byte // the previous chunk, in case its reply was lost
	idle *time.Timer
}

// Backup returns a chunk of the state. Only a leader begins a backup, but it goes on with it after an election.
//
// Two replicas can have different views under one id, if the answer with the first chunk was lost. So each answer names
// the replica, and the client repeats that name. Clients before cluster version 8 do not, and only the leader serves
// them.
func (g *Group) Backup(op *metapb.Backup) *metapb.Response {
	if op.GetId() == 0 {
		return metapb.Refuse(wire.StatusBadRequest, "a backup without an id")
	}
	switch mine := op.GetSeq() > 0 && op.GetReplica() != 0 && op.GetReplica() == g.ID(); {
	case !mine && !g.serves.Load():
		return g.NotLeader()
	case !mine && op.GetReplica() != 0:
		return metapb.Refuse(wire.StatusStale, "replica %d began the backup, and leads no more: start again", op.GetReplica())
	}
	o := &g.outgoing
	o.mu.Lock()
	defer o.mu.Unlock()
	if op.GetSeq() == 0 && o.id != op.GetId() && o.at == nil { // any previous backup has been read completely
		o.drop()
		o.id, o.seq, o.view = op.GetId(), 0, g.machine.View()
		o.at = o.view.First()
		o.idle = time.AfterFunc(codec.BackupIdle, func() { o.end(op.GetId()) })
	}
	switch {
	case o.id != op.GetId() && op.GetSeq() == 0:
		return metapb.Refuse(wire.StatusInvalid, "another backup is being read, or was broken off: try again in %v", codec.BackupIdle)
	case o.id != op.GetId():
		return metapb.Refuse(wire.StatusStale, "another replica leads now, or the backup was silent for %v: start again", codec.BackupIdle)
	case op.GetSeq()+1 == o.seq:
	case op.GetSeq() != o.seq || o.at == nil:
		return metapb.Refuse(wire.StatusBadRequest, "chunk %d of the backup: want %d", op.GetSeq(), o.seq)
	default:
		body, _, next, err := o.view.Chunk(o.at, nil)
		if err != nil {
			return metapb.Refuse(wire.StatusIO, "%v", err)
		}
		o.last, o.at = body, next
		o.seq++
	}
	o.idle.Reset(codec.BackupIdle)
	return &metapb.Response{Value: o.last, Eof: o.at == nil, Member: g.ID()}
}

// end closes the backup with the given id, or any backup if id is 0.
func (o *backupReader) end(id uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if id == 0 || id == o.id {
		o.drop()
	}
}

func (o *backupReader) drop() {
	if o.id != 0 {
		o.idle.Stop()
		o.view.Close()
	}
	o.id, o.at, o.last = 0, nil, nil
}
