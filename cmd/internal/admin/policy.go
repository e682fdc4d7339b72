package admin

import (
	"fmt"
	"io"
	"time"

	"rfs/internal/cli"
	"rfs/raftmeta/metapb"
)

// A Policy holds the admin's limits for an account. A value of 0 means no limit.
type Policy struct {
	Interval      float64 `json:"snapshot_interval_seconds"`
	Snapshots     uint32  `json:"max_snapshots"`
	UserSnapshots uint32  `json:"max_user_snapshots"`
	FlushInterval float64 `json:"flush_interval_seconds"`
	Held          int64   `json:"max_held_bytes"`
	Grace         float64 `json:"grace_seconds"`
	Protect       bool    `json:"protect"`
	NoWatch       bool    `json:"no_watch"`
}

func policyOf(p *metapb.Policy) Policy {
	return Policy{
		Interval: time.Duration(p.GetInterval()).Seconds(), Snapshots: p.GetSnapshots(), UserSnapshots: p.GetUserSnapshots(),
		FlushInterval: time.Duration(p.GetFlushInterval()).Seconds(), Held: p.GetHeld(),
		Grace: time.Duration(p.GetGrace()).Seconds(), Protect: p.GetProtect(), NoWatch: p.GetNoWatch(),
	}
}

// A PathPolicy is the result of `rfs policy` for a path.
type PathPolicy struct {
	PathText
	Top string `json:"top"` // the path of the account's directory
	Policy
}

// Show prints a line for each flag of `rfs policy set`.
func (p PathPolicy) Show(w io.Writer) {
	t := cli.Table(w, "policy of "+cli.Name(p.Top), "value")
	row := func(flag string, isSet bool, value any) {
		if !isSet {
			value = "-"
		}
		t.AppendRow([]any{flag, fmt.Sprint(value)})
	}
	row("snapshot-interval", p.Interval > 0, inDays(p.Interval))
	row("max-snapshots", p.Snapshots > 0, p.Snapshots)
	row("max-user-snapshots", p.UserSnapshots > 0, p.UserSnapshots)
	row("flush-interval", p.FlushInterval > 0, time.Duration(p.FlushInterval*float64(time.Second)))
	row("max-held", p.Held > 0, cli.Bytes(p.Held))
	row("grace", true, inDays(p.Grace))
	row("protect", true, p.Protect)
	row("no-watch", true, p.NoWatch)
	t.Render()
}

// inDays is like Days, but takes seconds.
func inDays(seconds float64) string { return Days(int64(seconds * float64(time.Second))) }
