// Package overview summarizes the state of a whole cluster, and draws the status page. `rfs top` shows the same
// summary in a terminal.
//
//	Watch.Ask ---> Overview ---+--> Page     HTML for the HTTP port of rfsd: no script, and nothing from elsewhere
//	                           +--> package admin: text for a terminal
//
// Ask needs the metadata replicas only, so that it costs the same in a cluster of 1 000 targets, and does not wait
// for a node that hangs.
package overview

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"rfs"
	"rfs/internal/host"
	"rfs/node/health"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// An Overview is a cluster at one moment. Its tags are the format of `rfs top --json`.
type Overview struct {
	Time     time.Time            `json:"time"`
	Cluster  rfs.UUID             `json:"cluster"`
	Problems []health.Problem     `json:"problems"` // the worst first
	Replicas []attr.ReplicaStatus `json:"replicas"`
	Groups   []health.Group       `json:"groups,omitempty"` // the further metadata groups
	Nodes    []Node               `json:"nodes"`            // the nodes that have targets
	Rebuild  attr.Rebuild         `json:"rebuild"`
	Balance  attr.Balance         `json:"balance"`
	Clients  uint64               `json:"clients"`
	Inodes   uint64               `json:"inodes"`
	Now      Rates                `json:"now"`  // the sum of the jobs
	Jobs     []Job                `json:"jobs"` // a line for each user of a job, the heaviest first
	Waits    []Wait               `json:"waits"`
	History  []attr.Period        `json:"history"` // the last hour, or the time since the metadata leader's election
}

// maxJobs bounds the jobs of an Overview. The lighter ones are missing from its sums.
const maxJobs = 500

// Ask queries the metadata service and adds the answers to p. After an error, the Overview is partly filled in.
func (w *Watch) Ask(ctx context.Context, meta *session.Client, p *health.Picture) (Overview, error) {
	leader, err := Survey(ctx, meta, p)
	o := overviewOf(p, &leader)
	if err != nil || p.Versions.Cluster < placement.Version2 { // cluster version 1 has no per-job statistics
		return o, err
	}
	loads, history, err := meta.Activity(ctx, maxJobs)
	if err != nil {
		return o, err
	}
	o.History = append(o.History, history...)
	o.addJobs(w.recent(loads, o.Clients, time.Now()))
	o.addWaits(loads)
	o.nameUsers(ctx)
	return o, nil
}

func overviewOf(p *health.Picture, leader *attr.ReplicaStatus) Overview {
	o := Overview{
		Time: p.Now, Problems: health.Find(p), Replicas: p.Replicas, Nodes: []Node{}, Jobs: []Job{}, History: []attr.Period{},
		Cluster: leader.Cluster, Rebuild: leader.Rebuild, Balance: leader.Balance, Clients: leader.Sessions, Inodes: leader.Inodes,
		Waits: []Wait{}, Groups: p.Groups,
	}
	for i := range p.Groups {
		if l := p.Groups[i].Leader(); l != nil {
			o.Inodes += max(l.Inodes, 1) - 1 // without its hidden root
		}
	}
	if p.Leads && p.Map != nil { // without a leader a daemon's map may be old
		o.Nodes = nodesOf(p.Map, p.Down)
	}
	return o
}

func (o *Overview) addJobs(loads []attr.JobLoad) {
	for _, j := range Jobs(loads, true) {
		// Omit jobs whose row would show only zeros.
		if o.Now.add(j.Rates); j.Calls >= 0.5 || j.Load >= 0.05 || j.Read+j.Written >= 1<<10 {
			o.Jobs = append(o.Jobs, j)
		}
	}
	slices.SortStableFunc(o.Jobs, func(a, b Job) int { return cmp.Compare(b.Load, a.Load) })
}

// nameWait bounds the wait for the names of users.
const nameWait = 300 * time.Millisecond

func (o *Overview) nameUsers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, nameWait)
	defer cancel()
	var uids []uint32
	var names []*string
	for i, j := range o.Jobs {
		uids, names = append(uids, j.UID), append(names, &o.Jobs[i].User)
	}
	for _, p := range o.parties() {
		if p.UID != nil {
			uids, names = append(uids, *p.UID), append(names, &p.User)
		}
	}
	for i, name := range host.UserNames(ctx, uids) {
		*names[i] = name
	}
}

// Totals are the sums of all targets.
type Totals struct {
	Targets, Down  int
	Used, Capacity int64
}

// Totals adds the targets up.
func (o *Overview) Totals() (sum Totals) {
	for _, n := range o.Nodes {
		sum.Targets, sum.Down = sum.Targets+len(n.Targets), sum.Down+n.Down()
		for _, t := range n.Targets {
			sum.Used, sum.Capacity = sum.Used+t.Used, sum.Capacity+t.Capacity
		}
	}
	return sum
}

// Moves returns a sentence each for the rebuild and the balance that are under way.
func Moves(r attr.Rebuild, b attr.Balance) (lines []string) {
	left := func(d time.Duration) string {
		if d <= 0 {
			return ""
		}
		return fmt.Sprintf("; about %v left", d.Round(time.Second))
	}
	if r.Left > 0 {
		lines = append(lines, fmt.Sprintf("rebuild: %d shards of slots are lost, and %d of them are being rebuilt%s", r.Left, r.Moving, left(r.TimeLeft)))
	}
	if b.Left > 0 {
		lines = append(lines, fmt.Sprintf("balance: %d shards of slots are to move to other targets, and %d of them are on their way%s", b.Left, b.Moving, left(b.TimeLeft)))
	}
	return lines
}

// hideNames removes the names of jobs, users and files.
func (o *Overview) hideNames() {
	o.Waits, o.Jobs, o.Problems = slices.Clone(o.Waits), slices.Clone(o.Jobs), slices.Clone(o.Problems)
	o.Groups = slices.Clone(o.Groups)
	for i := range o.Groups {
		o.Groups[i].Directories = nil
	}
	jobs, users := map[string]string{"": ""}, map[string]string{}
	number := func(known map[string]string, kind, name string, first int) string {
		if _, ok := known[name]; !ok {
			known[name] = fmt.Sprint(kind, " ", len(known)+first)
		}
		return known[name]
	}
	for i := range o.Jobs {
		j := &o.Jobs[i]
		j.Name, j.User = number(jobs, "job", j.Name, 0), number(users, "user", j.User, 1)
	}
	for _, p := range o.parties() {
		if p.Job = number(jobs, "job", p.Job, 0); p.UID != nil {
			p.User = number(users, "user", p.User, 1)
		}
	}
	for i := range o.Problems {
		p := &o.Problems[i]
		if text := namelessProblems[p.Name]; text != "" {
			p.Subject, p.Text, p.Remedy, p.Command = "", text, "look for its name", "rfs status"
		}
	}
}

// namelessProblems holds anonymous replacement texts for the problems that name a job, a user or a file.
var namelessProblems = map[string]string{
	"group_lost":        "a metadata group was given up, and its directories still have names",
	"group_no_leader":   "no replica of a metadata group leads, and its directories wait",
	"job_ends":          "the space of a job ends within a day, and its files are removed",
	"quota_nearly_full": "a quota is nearly used up",
}
