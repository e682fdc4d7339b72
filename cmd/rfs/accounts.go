package main

import (
	"os/exec"
	"os/user"
	"strconv"
	"strings"
	"sync"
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

func lookupUserID(id string) (*user.User, error) {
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

func lookupGroupID(id string) (*user.Group, error) {
	g, err := user.LookupGroupId(id)
	if err != nil {
		if f := getent("group", id); len(f) > 2 && f[2] == id {
			return &user.Group{Name: f[0], Gid: f[2]}, nil
		}
	}
	return g, err
}

// groupsOf returns the numbers of all groups of a user.
func groupsOf(u *user.User) ([]string, error) {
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
