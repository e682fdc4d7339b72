package overview

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"rfs/raftmeta/attr"
)

// Rates describe the activity of a group of programs, per second.
type Rates struct {
	Load    float64            `json:"load"` // requests under way
	Calls   float64            `json:"calls_per_second"`
	Read    float64            `json:"read_per_second"`
	Written float64            `json:"written_per_second"`
	Ops     map[string]float64 `json:"calls_by_op"`
}

func ratesOf(x attr.JobLoad) Rates {
	r := Rates{Load: x.Load, Calls: x.CallRate}
	switch x.Op {
	case "read":
		r.Read = x.ByteRate
	case "write":
		r.Written = x.ByteRate
	}
	if x.CallRate >= 0.5 {
		r.Ops = map[string]float64{x.Op: x.CallRate}
	}
	return r
}

func (r *Rates) add(x Rates) {
	r.Load, r.Calls, r.Read, r.Written = r.Load+x.Load, r.Calls+x.Calls, r.Read+x.Read, r.Written+x.Written
	if r.Ops == nil {
		r.Ops = map[string]float64{}
	}
	for op, calls := range x.Ops {
		r.Ops[op] += calls
	}
}

// Busiest names the three operations with the most requests.
func (r Rates) Busiest() string {
	names := slices.SortedFunc(maps.Keys(r.Ops), func(a, b string) int { return cmp.Or(cmp.Compare(r.Ops[b], r.Ops[a]), cmp.Compare(a, b)) })
	for i, n := range names {
		names[i] = fmt.Sprintf("%s %.0f/s", n, r.Ops[n])
	}
	return strings.Join(names[:min(len(names), 3)], ", ")
}

// A Job describes the activity of one job, or of one user within a job.
type Job struct {
	Name    string `json:"job"` // empty for mounts that belong to no job
	UID     uint32 `json:"uid"`
	User    string `json:"user"`    // the name on this host, or else the number
	Clients int    `json:"clients"` // the clients of the whole job, not only of this user
	Rates
}

// Jobs adds the loads up by job, or by job and user. The lines keep the order of the jobs.
func Jobs(all []attr.JobLoad, users bool) (lines []Job) {
	at := map[loadKey]int{}
	for _, x := range all {
		k := loadKey{job: x.Job}
		if users {
			k.uid = x.UID
		}
		if _, ok := at[k]; !ok {
			at[k], lines = len(lines), append(lines, Job{Name: x.Job, UID: x.UID, Clients: x.Clients})
		}
		lines[at[k]].add(ratesOf(x))
	}
	return lines
}

// A Line is a row of the table of users: either a user's total, or one of that user's jobs below it.
type Line struct {
	// Job.Clients does not count mounts without a job, because they cannot be attributed to a user.
	Job
	Jobs int // the number of jobs in a user's total; 0 in the row of a single job
}

// maxUsers and maxBelow bound the users of the table, and the jobs below each.
const maxUsers, maxBelow = 20, 3

// ByUser returns the table of the heaviest users. Users are ranked by the sum of their jobs, so many small jobs add
// up.
func ByUser(jobs []Job, weight func(Rates) float64) (lines []Line) {
	heaviest := func(a, b Line) int { return cmp.Compare(weight(b.Rates), weight(a.Rates)) }
	var users []Line
	below := map[uint32][]Line{}
	for _, j := range jobs {
		if j.Name == "" {
			j.Clients = 0
		}
		if below[j.UID] = append(below[j.UID], Line{Job: j}); len(below[j.UID]) == 1 {
			users = append(users, Line{Job: Job{Name: j.Name, UID: j.UID, User: j.User}})
		}
	}
	for i := range users {
		u := &users[i]
		for _, j := range below[u.UID] {
			u.add(j.Rates)
			u.Clients, u.Jobs = u.Clients+j.Clients, u.Jobs+1
		}
	}
	slices.SortStableFunc(users, heaviest)
	for _, u := range users[:min(len(users), maxUsers)] {
		if lines = append(lines, u); u.Jobs > 1 {
			slices.SortStableFunc(below[u.UID], heaviest)
			lines = append(lines, below[u.UID][:min(u.Jobs, maxBelow)]...)
		}
	}
	return lines
}
