package admin

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"rfs/internal/cli"
	"rfs/raftmeta/attr"
)

// jobLine is a line of `rfs job top`.
type jobLine struct {
	job                        string
	uid                        uint32
	clients                    int
	load, calls, read, written float64
	ops                        []attr.JobLoad
}

// topLines adds up what jobs do. The lines keep the order of the jobs.
func topLines(all []attr.JobLoad, users bool) (lines []jobLine) {
	for _, x := range all {
		i := slices.IndexFunc(lines, func(l jobLine) bool { return l.job == x.Job && (!users || l.uid == x.UID) })
		if i < 0 {
			i = len(lines)
			lines = append(lines, jobLine{job: x.Job, uid: x.UID, clients: x.Clients})
		}
		l := &lines[i]
		l.load += x.Load
		l.calls += x.CallRate
		switch x.Op {
		case "read":
			l.read += x.ByteRate
		case "write":
			l.written += x.ByteRate
		}
		l.ops = append(l.ops, x)
	}
	return lines
}

// ShowTop prints a table of the load of jobs, or of each of their users.
func ShowTop(w io.Writer, all []attr.JobLoad, users bool) {
	header := []any{"job", "clients", "load", "requests/s", "read/s", "written/s", "most requests"}
	if users {
		header = slices.Insert(header, 1, any("user"))
	}
	t := cli.Table(w, header...)
	for _, l := range topLines(all, users) {
		row := []any{
			cmp.Or(l.job, "-"), l.clients, fmt.Sprintf("%.1f", l.load), fmt.Sprintf("%.0f", l.calls),
			cli.Bytes(int64(l.read)), cli.Bytes(int64(l.written)), busiest(l.ops),
		}
		if users {
			row = slices.Insert(row, 1, any(UserName(l.uid)))
		}
		t.AppendRow(row)
	}
	t.Render()
}

// busiest names the three operations with the most requests.
func busiest(ops []attr.JobLoad) string {
	rates := map[string]float64{}
	var names []string
	for _, x := range ops {
		if x.CallRate < 0.5 {
			continue
		}
		if rates[x.Op] == 0 {
			names = append(names, x.Op)
		}
		rates[x.Op] += x.CallRate
	}
	slices.SortFunc(names, func(a, b string) int { return cmp.Or(cmp.Compare(rates[b], rates[a]), cmp.Compare(a, b)) })
	for i, n := range names {
		names[i] = fmt.Sprintf("%s %.0f/s", n, rates[n])
	}
	return strings.Join(names[:min(len(names), 3)], ", ")
}
