package controlserver

import (
	"errors"

	"rfs/internal/mountapi/control"
	"rfs/mount/internal/broadcast"
)

// SetSwarms lets the mount take part in broadcasts. Call it before the first request.
func (s *Server) SetSwarms(swarms *broadcast.Swarms) { s.swarms = swarms }

// inSwarm wraps the handler of a broadcast request. It refuses unknown callers and mounts without a cache, and returns
// each error as text in the answer.
func inSwarm(do func(*call, control.BroadcastArgs) (control.BroadcastAnswer, error)) func(*call, control.BroadcastArgs) (control.BroadcastAnswer, error) {
	return func(c *call, args control.BroadcastArgs) (a control.BroadcastAnswer, err error) {
		switch {
		case c.swarms == nil:
			err = control.ErrNoCache
		case c.caller == nil:
			err = errors.New("the mount cannot tell who you are: you are outside its pid namespace, or have an idmapped mount of it")
		default:
			a, err = do(c, args)
		}
		if err != nil {
			a.Refusal = err.Error()
		}
		return a, nil
	}
}

func (c *call) openSwarm(args control.BroadcastArgs) (a control.BroadcastAnswer, err error) {
	a.Addr, err = c.swarms.Open(c.caller.UID, args.Job)
	return a, err
}

// startSwarm checks no permission, because the leader checks each file as it lists it.
func (c *call) startSwarm(args control.BroadcastArgs) (a control.BroadcastAnswer, _ error) {
	return a, c.swarms.Start(c.caller, args.Addr, args.Role, c.subject, args.Adds)
}

func (c *call) addToSwarm(args control.BroadcastArgs) (a control.BroadcastAnswer, _ error) {
	c.startWaiting()
	return a, c.swarms.Add(c.ctx, c.caller, args.Addr, &c.subject)
}

func (c *call) sealSwarm(args control.BroadcastArgs) (a control.BroadcastAnswer, _ error) {
	c.startWaiting()
	return a, c.swarms.Add(c.ctx, c.caller, args.Addr, nil)
}

func (c *call) swarmStatus(args control.BroadcastArgs) (a control.BroadcastAnswer, err error) {
	c.startWaiting()
	a.Status, err = c.swarms.Status(c.ctx, c.caller.UID, args.Addr)
	return a, err
}

func (c *call) endSwarm(args control.BroadcastArgs) (a control.BroadcastAnswer, _ error) {
	c.swarms.End(c.caller.UID, args.Addr)
	return a, nil
}
