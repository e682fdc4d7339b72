package admin

import (
	"fmt"
	"io"
	"strings"

	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/host"
	"rfs/raftmeta/attr"
)

// ParseRates reads the flags --ops and --bandwidth. The rate of an empty flag is nil.
func ParseRates(opsFlag, bandwidthFlag string) (ops, bandwidth *int64, err error) {
	roundsToZero := func(n int64, text string) bool { return n == 0 && strings.ContainsAny(text, "123456789") }
	if opsFlag != "" {
		n, err := parseCount(strings.TrimSuffix(opsFlag, "/s"))
		if ops = &n; err != nil || roundsToZero(n, opsFlag) {
			return nil, nil, cli.Usage("--ops %q: want requests a second, like 500 or 2k, or 0 for no limit", opsFlag)
		}
	}
	if bandwidthFlag != "" {
		n, err := config.ParseSize(strings.TrimSuffix(bandwidthFlag, "/s"))
		if bandwidth = &n.Bytes; err != nil || roundsToZero(n.Bytes, bandwidthFlag) {
			return nil, nil, cli.Usage("--bandwidth %q: want a rate like 500MiB, or 0 for no limit", bandwidthFlag)
		}
	}
	return ops, bandwidth, nil
}

// ShowLimits prints a table of limits.
func ShowLimits(w io.Writer, all []attr.RateLimit) {
	if len(all) == 0 {
		fmt.Fprintln(w, "no limits")
		return
	}
	rate := func(format func(int64) string, n int64) string {
		if n == 0 {
			return "unlimited"
		}
		return format(n)
	}
	t := cli.Table(w, "of", "ops/s", "bytes/s")
	for _, l := range all {
		of := "job " + l.Job
		if l.UID != nil {
			of = "user " + host.UserName(*l.UID)
		}
		t.AppendRow([]any{of, rate(formatCount, l.Ops), rate(cli.Bytes, l.Bandwidth)})
	}
	t.Render()
}
