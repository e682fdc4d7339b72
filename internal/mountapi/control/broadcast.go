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
	Adds bool // the leader's list takes more files, until it is sealed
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

// OpenBroadcast has the handle's mount listen for the other nodes of a job, and returns its address.
func (h *Handle) OpenBroadcast(job string) (addr string, _ error) {
	a, err := orRefusal(BroadcastOpenRequest.ask(h, BroadcastArgs{Job: job}))
	return a.Addr, err
}

// StartBroadcast has the mount begin. The files are those at the path of the leader's handle, and those that are added
// until SealBroadcast.
func (h *Handle) StartBroadcast(addr string, r swarm.Role) error {
	_, err := orRefusal(BroadcastStartRequest.ask(h, BroadcastArgs{Addr: addr, Role: r, Adds: true}))
	return err
}

// AddToBroadcast has the leader also broadcast a file or a tree on the handle's file system.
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

// BroadcastStatus keeps the broadcast alive. After the start it waits for up to a quarter of a second.
func (h *Handle) BroadcastStatus(addr string) (swarm.Status, error) {
	a, err := orRefusal(BroadcastStatusRequest.ask(h.opened(), BroadcastArgs{Addr: addr}))
	return a.Status, err
}

// EndBroadcast has the mount close its port.
func (h *Handle) EndBroadcast(addr string) error {
	_, err := orRefusal(BroadcastEndRequest.ask(h.opened(), BroadcastArgs{Addr: addr}))
	return err
}
