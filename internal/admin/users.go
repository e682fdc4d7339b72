package admin

import (
	"cmp"
	"fmt"
	"os/exec"
	"os/user"
	"strconv"
	"strings"
	"sync"

	"rfs/internal/cli"
)

// The users and groups of this host. A build without cgo reads /etc/passwd and /etc/group alone. getent(1) also knows those of LDAP, SSSD
// and the like.

func lookupUser(name string) (*user.User, error) {
	u, err := user.Lookup(name)
	if err != nil {
		if f := getent("passwd", name); len(f) > 5 && (f[0] == name || !isNumber(name)) {
			return userOf(f), nil
		}
	}
	return u, err
}

// LookupUserID returns the user with a number.
func LookupUserID(id string) (*user.User, error) {
	u, err := user.LookupId(id)
	if err != nil {
		if f := getent("passwd", id); len(f) > 5 && f[2] == id {
			return userOf(f), nil
		}
	}
	return u, err
}

func userOf(f []string) *user.User {
	return &user.User{Username: f[0], Uid: f[2], Gid: f[3], Name: f[4], HomeDir: f[5]}
}

func lookupGroup(name string) (*user.Group, error) {
	g, err := user.LookupGroup(name)
	if err != nil {
		if f := getent("group", name); len(f) > 2 && (f[0] == name || !isNumber(name)) {
			return &user.Group{Name: f[0], Gid: f[2]}, nil
		}
	}
	return g, err
}

// GroupsOf returns the numbers of all groups of a user.
func GroupsOf(u *user.User) ([]string, error) {
	if out, err := exec.Command("id", "-G", "--", u.Username).Output(); err == nil {
		return strings.Fields(string(out)), nil
	}
	return u.GroupIds()
}

// isNumber reports whether getent takes a name for a number.
func isNumber(name string) bool {
	_, err := strconv.ParseUint(name, 10, 32)
	return err == nil
}

var entries sync.Map // by database and key, since a list asks for the same owners again and again

// getent returns the fields of an entry, or nil if there is none.
func getent(database, key string) []string {
	if strings.HasPrefix(key, "-") { // an option
		return nil
	}
	k := database + ":" + key
	if f, ok := entries.Load(k); ok {
		return f.([]string)
	}
	var f []string
	if out, err := exec.Command("getent", "--", database, key).Output(); err == nil {
		f = strings.Split(strings.TrimSpace(string(out)), ":")
	}
	entries.Store(k, f)
	return f
}

// UserName returns the name of a user on this host, or else the number.
func UserName(uid uint32) string {
	id := strconv.FormatUint(uint64(uid), 10)
	if u, err := LookupUserID(id); err == nil {
		return u.Username
	}
	return id
}

func groupName(gid uint32) string {
	id := strconv.FormatUint(uint64(gid), 10)
	if g, err := user.LookupGroupId(id); err == nil {
		return g.Name
	}
	if f := getent("group", id); len(f) > 2 && f[2] == id {
		return f[0]
	}
	return id
}

// ParseOwner reads USER[:GROUP].
func ParseOwner(s string) (uid, gid uint32, err error) {
	if s == "" {
		return 0, 0, cli.Usage("job create: say whose space it is, like --owner alice")
	}
	name, group, hasGroup := strings.Cut(s, ":")
	bad := func(err error) error {
		return cli.Usage("--owner %q: %w: want USER or USER:GROUP, names or numbers", s, err)
	}
	u, err := lookupUser(name)
	if n, nerr := strconv.ParseUint(name, 10, 32); nerr == nil {
		uid = uint32(n)
		if u, err = LookupUserID(name); err != nil && hasGroup {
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
		g, err := lookupGroup(group)
		if err != nil {
			return 0, 0, bad(err)
		}
		n, _ = strconv.ParseUint(g.Gid, 10, 32)
	}
	return uid, uint32(n), nil
}

// UserID returns the number of a user. A number needs no name on this host.
func UserID(name string) (uint32, error) {
	return idOf(name, func() (string, error) { u, err := lookupUser(name); return cmp.Or(u, new(user.User)).Uid, err })
}

// GroupID is UserID for a group.
func GroupID(name string) (uint32, error) {
	return idOf(name, func() (string, error) { g, err := lookupGroup(name); return cmp.Or(g, new(user.Group)).Gid, err })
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
