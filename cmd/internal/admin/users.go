package admin

import (
	"strconv"
	"strings"

	"rfs/internal/cli"
	"rfs/internal/host"
)

// ParseOwner reads USER[:GROUP].
func ParseOwner(s string) (uid, gid uint32, err error) {
	if s == "" {
		return 0, 0, cli.Usage("job create: say whose space it is, like --owner alice")
	}
	name, group, hasGroup := strings.Cut(s, ":")
	bad := func(err error) error {
		return cli.Usage("--owner %q: %w: want USER or USER:GROUP, names or numbers", s, err)
	}
	u, err := host.LookupUser(name)
	if n, nerr := strconv.ParseUint(name, 10, 32); nerr == nil {
		uid = uint32(n)
		if u, err = host.LookupUserID(name); err != nil && hasGroup {
			err = nil // a number needs no name on this host
		}
	} else if err == nil {
		n, _ := strconv.ParseUint(u.Uid, 10, 32)
		uid = uint32(n)
	}
	if err != nil {
		return 0, 0, bad(err)
	}
	if !hasGroup {
		group = u.Gid
	}
	n, err := strconv.ParseUint(group, 10, 32)
	if err != nil {
		g, err := host.LookupGroup(group)
		if err != nil {
			return 0, 0, bad(err)
		}
		n, _ = strconv.ParseUint(g.Gid, 10, 32)
	}
	return uid, uint32(n), nil
}
