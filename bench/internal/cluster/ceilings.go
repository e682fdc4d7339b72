package cluster

import (
	"strings"

	"rfs/bench/internal/cluster/report"
)

// setCeilings sets each result's ceiling to the rate of the slowest layer that it depends on.
func (r *run) setCeilings() {
	best := func(result, name string, factor float64) (c report.Ceiling) {
		if res := r.report.Find(result); res != nil {
			c = report.Ceiling{Name: name, Rate: res.Rate * factor}
		}
		return c
	}
	memory := best(copying, "the memory", 1)
	for i := range r.report.Results {
		res := &r.report.Results[i]
		onRFS := res.System == r.report.Systems[0].Name && r.report.Systems[0].Type == report.RFS
		var bounds []report.Ceiling
		switch {
		case res.Ceiling != nil, res.Layer == diskLayer, res.Layer == report.Scaling, res.Name == copying:
			continue
		case res.Name == encoding:
			bounds = append(bounds, best(checksums, "the checksums", 1))
		case res.Layer == metadataLayer, res.Name == randomRead && onRFS:
			bounds = append(bounds, best(roundTrips, "the round trips", 1))
		case res.Unit == report.OpRate:
			continue
		case res.Name == pairOf(report.Write) || res.Name == pairOf(report.Read):
			bounds = append(bounds, best(copying, "the memory", 1/float64(min(len(r.Nodes), len(r.cluster.Servers)))))
		case onRFS:
			direction, processors := report.Read, checksums
			if strings.HasSuffix(res.Name, "-write") {
				direction, processors = report.Write, encoding
			}
			payload := r.payload(direction)
			bounds = append(bounds, best(processors, "the processors", 1), best(allToAll(direction), "the network", payload), best("disks "+direction, "the disks", payload))
		default:
			bounds = append(bounds, memory)
		}
		for _, c := range bounds {
			if c.Rate > 0 && (res.Ceiling == nil || c.Rate < res.Ceiling.Rate) {
				res.Ceiling = &c
			}
		}
	}
}
