package host

import (
	"cmp"
	"fmt"
	"os/user"
	"strconv"
)

// UserID resolves a user name or a numeric ID. A numeric ID need not be known on this host.
func UserID(name string) (uint32, error) {
	return idOf(name, func() (string, error) { u, err := LookupUser(name); return cmp.Or(u, new(user.User)).Uid, err })
}

// GroupID is UserID for a group.
func GroupID(name string) (uint32, error) {
	return idOf(name, func() (string, error) {
		g, err := LookupGroup(name)
		return cmp.Or(g, new(user.Group)).Gid, err
	})
}

func idOf(name string, lookup func() (string, error)) (uint32, error) {
	id, err := strconv.ParseUint(name, 10, 32)
	if err == nil {
		return uint32(id), nil
	}
	found, err := lookup()
	if err != nil {
		return 0, fmt.Errorf("%w: give the number (id %s)", err, name)
	}
	id, err = strconv.ParseUint(found, 10, 32)
	return uint32(id), err
}
