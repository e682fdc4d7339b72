package control

import (
	"cmp"
	"errors"

	"rfs/internal/swarm"
	"rfs/internal/swarm/host"
)

// A broadcast is the one thing that the mount keeps between two requests, and only while its user goes on asking (package host).

// SetSwarms lets the mount take part in broadcasts, before the first request.
func (d *Door) SetSwarms(s *host.Swarms) { d.swarms = s }

var (
	swarmOpen   = define("broadcast open", inSwarm((*visit).openSwarm))
	swarmStart  = define("broadcast start", inSwarm((*visit).startSwarm))
	swarmAdd    = define("broadcast add", inSwarm((*visit).addToSwarm))
	swarmSeal   = define("broadcast seal", inSwarm((*visit).sealSwarm))
	swarmStatus = define("broadcast status", inSwarm((*visit).swarmStatus))
	swarmEnd    = define("broadcast end", inSwarm((*visit).endSwarm))
)

type swarmArgs struct {
	Job  string
	Addr string
	Role swarm.Role
	Adds bool // the leader's list takes more files, until it is sealed
}

type swarmAnswer struct {
	Addr    string
	Status  swarm.Status
	Refusal string // an errno would not say enough
}

// inSwarm admits callers whose ids are known, and puts an error into the answer.
func inSwarm(do func(*visit, swarmArgs) (swarmAnswer, error)) func(*visit, swarmArgs) (swarmAnswer, error) {
	return func(v *visit, args swarmArgs) (a swarmAnswer, err error) {
		switch {
		case v.swarms == nil:
			err = ErrNoCache
		case v.caller == nil:
			err = errors.New("the mount cannot tell who you are: you are outside its pid namespace, or have an idmapped mount of it")
		default:
			a, err = do(v, args)
		}
		if err != nil {
			a.Refusal = err.Error()
		}
		return a, nil
	}
}

func (v *visit) openSwarm(args swarmArgs) (a swarmAnswer, err error) {
	a.Addr, err = v.swarms.Open(v.caller.UID, args.Job)
	return a, err
}

// startSwarm leaves the check of permissions to the leader's listing.
func (v *visit) startSwarm(args swarmArgs) (a swarmAnswer, _ error) {
	return a, v.swarms.Start(v.caller, args.Addr, args.Role, v.at, args.Adds)
}

func (v *visit) addToSwarm(args swarmArgs) (a swarmAnswer, _ error) {
	v.idles()
	return a, v.swarms.Add(v.ctx, v.caller, args.Addr, &v.at)
}

func (v *visit) sealSwarm(args swarmArgs) (a swarmAnswer, _ error) {
	v.idles()
	return a, v.swarms.Add(v.ctx, v.caller, args.Addr, nil)
}

func (v *visit) swarmStatus(args swarmArgs) (a swarmAnswer, err error) {
	v.idles()
	a.Status, err = v.swarms.Status(v.ctx, v.caller.UID, args.Addr)
	return a, err
}

func (v *visit) endSwarm(args swarmArgs) (a swarmAnswer, _ error) {
	v.swarms.End(v.caller.UID, args.Addr)
	return a, nil
}

func orRefusal(a swarmAnswer, err error) (swarmAnswer, error) {
	if a.Refusal != "" {
		err = cmp.Or(err, errors.New(a.Refusal))
	}
	return a, err
}

// OpenBroadcast has the place's mount listen for the other nodes of a job, and returns its address.
func (p *Handle) OpenBroadcast(job string) (addr string, _ error) {
	a, err := orRefusal(swarmOpen.ask(p, swarmArgs{Job: job}))
	return a.Addr, err
}

// StartBroadcast has the mount begin. The leader's place is what is broadcast, with all that is added until SealBroadcast.
func (p *Handle) StartBroadcast(addr string, r swarm.Role) error {
	_, err := orRefusal(swarmStart.ask(p, swarmArgs{Addr: addr, Role: r, Adds: true}))
	return err
}

// AddToBroadcast has the leader also broadcast a file or a tree on the place's file system.
func (p *Handle) AddToBroadcast(addr, path string) error {
	more, err := p.beside(path)
	if err != nil {
		return err
	}
	defer more.Close()
	_, err = orRefusal(swarmAdd.ask(more, swarmArgs{Addr: addr}))
	return err
}

// SealBroadcast tells the leader that nothing more is added.
func (p *Handle) SealBroadcast(addr string) error {
	_, err := orRefusal(swarmSeal.ask(p.top(), swarmArgs{Addr: addr}))
	return err
}

// BroadcastStatus keeps the broadcast alive. After the start it waits for up to a quarter of a second.
func (p *Handle) BroadcastStatus(addr string) (swarm.Status, error) {
	a, err := orRefusal(swarmStatus.ask(p.top(), swarmArgs{Addr: addr}))
	return a.Status, err
}

// EndBroadcast has the mount close its port.
func (p *Handle) EndBroadcast(addr string) error {
	_, err := orRefusal(swarmEnd.ask(p.top(), swarmArgs{Addr: addr}))
	return err
}

// top returns the place of what is open, which stays when the names below change.
func (p *Handle) top() *Handle { return &Handle{client: p.client, fd: p.fd} }
