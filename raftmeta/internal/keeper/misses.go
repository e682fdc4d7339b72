package keeper

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"rfs"
	"rfs/internal/host"
	"rfs/internal/observe/lag"
	"rfs/placement"
)

// The leader's probes cannot show that clients reach a node again, and each return that is too early stalls their
// writes. So clients go on trying a node that is down, and it stays away while enough of them fail.

// missLasts is how long a client's report counts. One lost report thus lets no node return.
const missLasts = 5 * lag.MissEvery / 2

// misses has the time at which each session has last missed a node. The zero value is ready.
type misses struct {
	mu sync.Mutex
	of map[rfs.NodeID]map[rfs.SessionID]time.Time
}

func (ms *misses) add(node rfs.NodeID, by rfs.SessionID) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.of == nil {
		ms.of = map[rfs.NodeID]map[rfs.SessionID]time.Time{}
	}
	if ms.of[node] == nil {
		ms.of[node] = map[rfs.SessionID]time.Time{}
	}
	ms.of[node][by] = time.Now()
}

// expire forgets the old reports.
func (ms *misses) expire() {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for node, by := range ms.of {
		if maps.DeleteFunc(by, func(_ rfs.SessionID, at time.Time) bool { return time.Since(at) > missLasts }); len(by) == 0 {
			delete(ms.of, node)
		}
	}
}

// missers returns the hosts for whose sake some targets of a node stay down, or nil. Slots that need the targets come
// first.
func (r *Reach) missers(m *placement.Map, node rfs.NodeID, ids ...rfs.TargetID) []string {
	r.misses.mu.Lock()
	by := slices.Collect(maps.Keys(r.misses.of[node]))
	r.misses.mu.Unlock()
	if len(by) == 0 {
		return nil
	}
	if hosts, enough := hostsOf(by, r.State.SessionNames()); enough && canSpare(m, ids...) {
		return hosts
	}
	return nil
}

// hostsOf returns the hosts of some sessions, and whether their word counts against a server. That takes all sessions,
// or several hosts: the mounts of one host share its network.
func hostsOf(some []rfs.SessionID, names map[rfs.SessionID]string) (hosts []string, enough bool) {
	for _, id := range some {
		if name, ok := names[id]; ok {
			hosts = append(hosts, host.Of(name))
		}
	}
	all := len(hosts) > 0 && len(hosts) == len(names)
	slices.Sort(hosts)
	hosts = slices.Compact(hosts)
	return hosts, all || len(hosts) >= lag.Several
}

// withMissers adds to the reason why a target is down which hosts still miss it.
func (r *Reach) withMissers(m *placement.Map, t *placement.Target, why string) string {
	if why == "" {
		return ""
	}
	if hosts := r.missers(m, t.Node, t.ID); hosts != nil {
		why += "; these hosts still get no connection: " + strings.Join(hosts[:min(len(hosts), lag.Several)], ", ")
	}
	return why
}
