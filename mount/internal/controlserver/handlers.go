package controlserver

import (
	"encoding/json"

	"rfs"
	"rfs/internal/mountapi/control"
)

// handlers maps each request's name to its handler.
var handlers = map[string]func(*call, json.RawMessage) (any, error){}

func init() {
	handle(control.ClusterRequest, (*call).clusterID)
	handle(control.LinksRequest, (*call).links)
	handle(control.LayoutRequest, (*call).layout)
	handle(control.SumRequest, (*call).sum)

	handle(control.QuotaRequest, (*call).quota)
	handle(control.QuotasRequest, (*call).quotas)
	handle(control.LimitsRequest, (*call).limits)
	handle(control.JobRequest, (*call).jobs)
	handle(control.SpreadRequest, (*call).spreadNext)

	handle(control.SubtreeQueryRequest, (*call).askSubtree)
	handle(control.SubtreeCommandRequest, (*call).changeSubtree)

	handle(control.HashLeavesRequest, (*call).hashLeaves)
	handle(control.HashSealRequest, (*call).hashSeal)
	handle(control.AwaitClosedRequest, (*call).awaitClosed)

	handle(control.CacheStatusRequest, (*call).cacheStatus)
	handle(control.CacheDropRequest, (*call).dropCache)
	handle(control.CacheWarmRequest, (*call).warm)

	handle(control.BroadcastOpenRequest, inSwarm((*call).openSwarm))
	handle(control.BroadcastStartRequest, inSwarm((*call).startSwarm))
	handle(control.BroadcastAddRequest, inSwarm((*call).addToSwarm))
	handle(control.BroadcastSealRequest, inSwarm((*call).sealSwarm))
	handle(control.BroadcastStatusRequest, inSwarm((*call).swarmStatus))
	handle(control.BroadcastEndRequest, inSwarm((*call).endSwarm))
}

// handle registers the method that answers a request. The compiler checks that its types are those of the request.
func handle[A, R any](request control.Request[A, R], answer func(*call, A) (R, error)) {
	handlers[string(request)] = func(c *call, text json.RawMessage) (any, error) {
		var args A
		if json.Unmarshal(text, &args) != nil {
			return nil, rfs.ErrInvalid
		}
		return answer(c, args)
	}
}
