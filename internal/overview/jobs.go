package overview

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"rfs/raftmeta/attr"
)

// A Job is what the programs of a job do, or those of one of its users. The rates are for a second.
type Job struct {
	Name    string             `json:"job"` // empty: of mounts that are for no job
	UID     uint32             `json:"uid"`
	User    string             `json:"user"` // the name on this host, or else the number
	Clients int                `json:"clients"`
	Load    float64            `json:"load"` // requests under way
	Calls   float64            `json:"calls_per_second"`
	Read    float64            `json:"read_per_second"`
	Written float64            `json:"written_per_second"`
	Ops     map[string]float64 `json:"calls_by_op"`
}

// Jobs adds the loads up by job, or by job and user. The lines keep the order of the jobs.
func Jobs(all []attr.JobLoad, users bool) (lines []Job) {
	for _, x := range all {
		i := slices.IndexFunc(lines, func(l Job) bool { return l.Name == x.Job && (!users || l.UID == x.UID) })
		if i < 0 {
			i = len(lines)
			lines = append(lines, Job{Name: x.Job, UID: x.UID, Clients: x.Clients, Ops: map[string]float64{}})
		}
		l := &lines[i]
		l.Load, l.Calls = l.Load+x.Load, l.Calls+x.CallRate
		switch x.Op {
		case "read":
			l.Read += x.ByteRate
		case "write":
			l.Written += x.ByteRate
		}
		if x.CallRate >= 0.5 {
			l.Ops[x.Op] += x.CallRate
		}
	}
	return lines
}

// Busiest names the three operations with the most requests.
func (j Job) Busiest() string {
	names := slices.SortedFunc(maps.Keys(j.Ops), func(a, b string) int { return cmp.Or(cmp.Compare(j.Ops[b], j.Ops[a]), cmp.Compare(a, b)) })
	for i, n := range names {
		names[i] = fmt.Sprintf("%s %.0f/s", n, j.Ops[n])
	}
	return strings.Join(names[:min(len(names), 3)], ", ")
}
