// Package placement owns the cluster map and decides which targets hold what.
// It is pure: no clock, no I/O, no goroutine, no randomness but the caller's.
//
//	file --Layout--> slots, one a stripe --Members--> targets --Node--> nodes
//
//	stripe     0    1    2    3    4  ...            Pool.SlotOf: start, then a stride
//	slot      17    6   31   20    9  ...            coprime to the number of slots
//	            \
//	slot 17   [ t3 | t9 | t1 | t7 || t4 | t0 ]       Slot.Members, for ec:4+2
//	position    0    1    2    3     4    5          shard number; || parity from here
//	                 |
//	                 +-> t8                          Slot.Incoming: position 1 moves to t8
//
// The states of a slot's member. Each arrow is a transition (transition.go), which
// raises the slot's epoch and the map's:
//
//	            SetTargetState Down              SetTargetState Up
//	readable ------------------------> down ------------------------> syncing
//	   ^  |                                                             |  ^
//	   |  '------------ ReviveTarget: restarted unclean -----------------)--'
//	   '------------------------- SetSlotsSynced -----------------------'
//
//	StartMoves                                   SetSlotsSynced
//	------------------------> incoming, syncing ---------------> member, readable
//
// A slot is the unit of placement, fencing, rebuild and migration. Its epoch
// rises whenever its members or their states change, and targets refuse requests
// with an old epoch. All members that are up take part in writes, also while they
// are syncing. Only readable members are read, and the first readable parity member
// leads the slot.
//
// A member that returns must be compared with the others, but it need not have missed a write: while fewer than k
// others were up, no write could complete. The slot's history, Slot.Past, records which members may lack the writes
// of which epochs (history.go). Any k members that lack none are enough to bring a slot back.
//
// Weighted rendezvous hashing chooses the targets of a slot, within shares and
// failure domains (assign.go). The map stores the result, and nobody computes it anew
// from the list of targets. So a target that joins or leaves moves few positions, and
// an admin can see a slot that is moving.
package placement
