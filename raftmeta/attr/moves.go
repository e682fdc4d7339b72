package attr

import (
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// Rebuild is the progress of rebuilding the data of lost targets on others, counted in positions of slots.
type Rebuild struct {
	Degraded int `json:"degraded"` // slots with a member that is down or syncing, whether or not it is lost
	Left     int `json:"left"`     // positions whose member is lost
	Moving   int `json:"moving"`   // part of Left: another target is taking the position over
	Stuck    int `json:"stuck"`    // part of Left: nowhere to move it, for lack of targets or space
	Short    int `json:"short"`    // part of Left: too few members of the slot are up to rebuild its data
	// TimeLeft is an estimate from the positions that are done; 0 if there are none yet.
	TimeLeft time.Duration `json:"time_left_ns"`
}

// Balance is the progress of balancing the targets and of emptying draining ones, counted in positions of slots.
type Balance struct {
	Left   int `json:"left"`   // positions that still have to move to another target
	Moving int `json:"moving"` // part of Left: being moved now
	Stuck  int `json:"stuck"`  // part of Left: on a draining target, with nowhere to move
	// TimeLeft is an estimate from the positions that are done; 0 if there are none yet.
	TimeLeft time.Duration `json:"time_left_ns"`
}

// BalanceFromPB is the inverse of BalanceToPB.
func BalanceFromPB(p *metapb.Balance) Balance {
	return Balance{Left: int(p.GetLeft()), Moving: int(p.GetMoving()), Stuck: int(p.GetStuck()), TimeLeft: time.Duration(p.GetTimeLeft())}
}

// BalanceToPB encodes the progress of balancing.
func BalanceToPB(b Balance) *metapb.Balance {
	return &metapb.Balance{Left: uint64(b.Left), Moving: uint64(b.Moving), Stuck: uint64(b.Stuck), TimeLeft: int64(b.TimeLeft)}
}

// RebuildFromPB is the inverse of RebuildToPB.
func RebuildFromPB(p *metapb.Rebuild) Rebuild {
	return Rebuild{Degraded: int(p.GetDegraded()), Left: int(p.GetLeft()), Moving: int(p.GetMoving()), Stuck: int(p.GetStuck()), Short: int(p.GetShort()), TimeLeft: time.Duration(p.GetTimeLeft())}
}

// RebuildToPB encodes the progress of a rebuild.
func RebuildToPB(r Rebuild) *metapb.Rebuild {
	return &metapb.Rebuild{Degraded: uint64(r.Degraded), Left: uint64(r.Left), Moving: uint64(r.Moving), Stuck: uint64(r.Stuck), Short: uint64(r.Short), TimeLeft: int64(r.TimeLeft)}
}

// MovesToPB encodes moves as a command.
func MovesToPB(moves []placement.Move) *metapb.MoveSlots {
	op := new(metapb.MoveSlots)
	for _, mv := range moves {
		op.Moves = append(op.Moves, &metapb.Move{Pool: uint32(mv.Pool), Slot: uint32(mv.Slot), Index: uint32(mv.Index), From: mv.From[:], To: mv.To[:]})
	}
	return op
}

// MovesFromPB is the inverse of MovesToPB.
func MovesFromPB(op *metapb.MoveSlots) (moves []placement.Move) {
	for _, mv := range op.GetMoves() {
		moves = append(moves, placement.Move{Pool: rfs.PoolID(mv.GetPool()), Slot: rfs.SlotID(mv.GetSlot()), Index: int(mv.GetIndex()),
			From: UUIDFrom(mv.GetFrom()), To: UUIDFrom(mv.GetTo())})
	}
	return moves
}
