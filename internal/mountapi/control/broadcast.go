package control

import (
	"cmp"
	"errors"

	"rfs/internal/mountapi/swarm"
)

// A mount keeps a broadcast running only while its user goes on asking for the status.

// BroadcastArgs are the arguments of all broadcast requests. Addr names the broadcast, once it is open.
type BroadcastArgs struct {
	Job  string
	Addr string
	Role swarm.Role
	Adds bool // more files can be added to the leader's list until it is sealed
}

// A BroadcastAnswer answers any broadcast request.
type BroadcastAnswer struct {
	Addr    string
	Status  swarm.Status
	Refusal string // the error as text, because an errno would not say enough
}

func orRefusal(a BroadcastAnswer, err error) (BroadcastAnswer, error) {
	if a.Refusal != "" {
		err = cmp.Or(err, errors.New(a.Refusal))
	}
	return a, err
}

// OpenBroadcast tells the handle's mount to listen for the other nodes of a job, and returns its address.
func (h *Handle) OpenBroadcast(job string) (addr string, _ error) {
	a, err := orRefusal(BroadcastOpenRequest.ask(h, BroadcastArgs{Job: job}))
	return a.Addr, err
}

// StartBroadcast tells the mount to start the broadcast. It covers the files at the path of the leader's handle, plus
// any that are added before SealBroadcast.
func (h *Handle) StartBroadcast(addr string, r swarm.Role) error {
	_, err := orRefusal(BroadcastStartRequest.ask(h, BroadcastArgs{Addr: addr, Role: r, Adds: true}))
	return err
}

// AddToBroadcast adds a file or tree on the handle's file system to the leader's list.
func (h *Handle) AddToBroadcast(addr, path string) error {
	more, err := h.openOnMount(path)
	if err != nil {
		return err
	}
	defer more.Close()
	_, err = orRefusal(BroadcastAddRequest.ask(more, BroadcastArgs{Addr: addr}))
	return err
}

// SealBroadcast tells the leader that nothing more is added.
func (h *Handle) SealBroadcast(addr string) error {
	_, err := orRefusal(BroadcastSealRequest.ask(h.opened(), BroadcastArgs{Addr: addr}))
	return err
}

// BroadcastStatus returns the status and keeps the broadcast alive. Once the broadcast has started, the call may block
// for up to 250 ms.
func (h *Handle) BroadcastStatus(addr string) (swarm.Status, error) {
	a, err := orRefusal(BroadcastStatusRequest.ask(h.opened(), BroadcastArgs{Addr: addr}))
	return a.Status, err
}

// EndBroadcast tells the mount to close the broadcast's port.
func (h *Handle) EndBroadcast(addr string) error {
	_, err := orRefusal(BroadcastEndRequest.ask(h.opened(), BroadcastArgs{Addr: addr}))
	return err
}
