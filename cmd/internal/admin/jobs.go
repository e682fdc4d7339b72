package admin

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"rfs/internal/cli"
	"rfs/internal/host"
	"rfs/internal/observe/overview"
	"rfs/raftmeta/attr"
)

// ShowJobs prints a table of spaces.
func ShowJobs(w io.Writer, all []attr.JobSpace) {
	now := time.Now()
	header := []any{"job", "state", "owner", "used", "files", "ends", "mounts", "path"}
	groups := slices.ContainsFunc(all, func(j attr.JobSpace) bool { return j.Group != 0 || j.Spread })
	if groups {
		header = append(header, "group")
	}
	t := cli.Table(w, header...)
	for i := range all {
		j := &all[i]
		bytes, files := usedOf(cli.Bytes, j.Used.Bytes, j.Limit.Bytes), usedOf(formatCount, j.Used.Files, j.Limit.Files)
		if j.Unanswered {
			bytes, files = unknown, unknown
		}
		row := []any{j.Name, j.State, host.UserName(j.UID) + ":" + host.GroupName(j.GID), bytes, files, jobEnds(j, now), j.Mounts, j.Path}
		if groups {
			row = append(row, groupOfJob(j))
		}
		t.AppendRow(row)
	}
	t.Render()
}

// groupOfJob names the metadata group of a space.
func groupOfJob(j *attr.JobSpace) string {
	text := fmt.Sprint(j.Group)
	if j.Spread {
		text += ", spread"
	}
	if j.Unanswered {
		text += " (does not answer)"
	}
	return text
}

// usedOf formats an amount and its limit.
func usedOf(format func(int64) string, used, limit int64) string {
	if limit == 0 {
		return format(used)
	}
	return format(used) + " of " + format(limit)
}

func formatCount(n int64) string { return strconv.FormatInt(n, 10) }

// ShowJob prints all that is known of a space.
func ShowJob(w io.Writer, j *attr.JobSpace, pool string) {
	fmt.Fprintf(w, "%s: %s, of %s:%s, in pool %s, created %s\n", j.Name, j.State, host.UserName(j.UID), host.GroupName(j.GID), pool, j.Created.Format(time.DateTime))
	switch {
	case j.State == attr.JobRemoving:
		fmt.Fprintf(w, "  %d files and directories are removed so far\n", j.Removed)
		return
	case j.Expires == nil:
		fmt.Fprintln(w, "  it does not end by itself")
	default:
		fmt.Fprintf(w, "  it ends %s, in %s\n", j.Expires.Local().Format(time.DateTime), jobEnds(j, time.Now()))
	}
	if !j.Unanswered {
		fmt.Fprintf(w, "  %s in %s files and directories\n", usedOf(cli.Bytes, j.Used.Bytes, j.Limit.Bytes), usedOf(formatCount, j.Used.Files, j.Limit.Files))
	}
	if j.Group != 0 || j.Spread {
		fmt.Fprintf(w, "  in metadata group %s\n", groupOfJob(j))
	}
	if isLopsided(j) {
		fmt.Fprintf(w, "  it has not spread: one group has %d of its files and directories. "+
			"Let each node make its own directory, directly in the space\n", j.MostInGroup)
	}
	fmt.Fprintf(w, "  path %s, mounted by %d clients\n", cli.Name(j.Path), j.Mounts)
	for _, line := range flowLines(j) {
		fmt.Fprintln(w, " ", line)
	}
}

// isLopsided reports whether one group has 90% of what has been made in a spread space. A few files say nothing.
func isLopsided(j *attr.JobSpace) bool {
	made := j.Used.Files - 1 // without the directory of the space
	return j.Spread && made >= 4 && j.MostInGroup*10 >= made*9
}

// jobEnds returns how long a space still lasts.
func jobEnds(j *attr.JobSpace, now time.Time) string {
	switch {
	case j.State == attr.JobRemoving:
		return ""
	case j.Expires == nil:
		return "never"
	case j.Expires.Before(now) && j.Mounts > 0:
		return "when it is unmounted"
	case j.Expires.Before(now):
		return "now"
	}
	left := j.Expires.Sub(now).Round(time.Minute)
	if days := left / (24 * time.Hour); days > 0 {
		return fmt.Sprintf("%dd%dh", days, left%(24*time.Hour)/time.Hour)
	}
	return fmt.Sprintf("%dh%02dm", left/time.Hour, left%time.Hour/time.Minute)
}

// EndsAt says when a space ends.
func EndsAt(j *attr.JobSpace) string {
	if j.Expires == nil {
		return "does not end by itself"
	}
	return "ends " + j.Expires.Local().Format(time.DateTime)
}

// ShowTop prints a table of the load of jobs, or of each of their users.
func ShowTop(w io.Writer, all []attr.JobLoad, users bool) {
	header := []any{"job", "clients", "load", "requests/s", "read/s", "written/s", "most requests"}
	if users {
		header = slices.Insert(header, 1, any("user"))
	}
	t := cli.Table(w, header...)
	for _, l := range overview.Jobs(all, users) {
		row := []any{
			cmp.Or(cli.Name(l.Name), "-"), l.Clients, fmt.Sprintf("%.1f", l.Load), fmt.Sprintf("%.0f", l.Calls),
			cli.Bytes(int64(l.Read)), cli.Bytes(int64(l.Written)), cli.Name(l.Busiest()),
		}
		if users {
			row = slices.Insert(row, 1, any(host.UserName(l.UID)))
		}
		t.AppendRow(row)
	}
	t.Render()
}
