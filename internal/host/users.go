package host

import (
	"context"
	"os/exec"
	"os/user"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
)

// LookupUser looks up a user by name.
func LookupUser(name string) (*user.User, error) {
	u, err := user.Lookup(name)
	if err != nil {
		if f := getent("passwd", name); len(f) > 5 && (f[0] == name || !isNumber(name)) {
			return userOf(f), nil
		}
	}
	return u, err
}

// LookupUserID looks up a user by numeric ID.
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

// LookupGroup looks up a group by name.
func LookupGroup(name string) (*user.Group, error) {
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

// isNumber reports whether getent would treat name as a numeric ID.
func isNumber(name string) bool {
	_, err := strconv.ParseUint(name, 10, 32)
	return err == nil
}

// entries caches getent's results by database and key, because a listing looks up the same owners repeatedly.
var entries sync.Map

type entry struct {
	fields []string
	at     time.Time
}

// entryLife is how long a result is cached. Results must expire, so that a long-running daemon sees new users and
// recovers from an outage of the name service.
const entryLife = time.Minute

// getent returns the fields of an entry, or nil if there is none. A build without cgo reads only /etc/passwd and
// /etc/group, while getent(1) also knows the users of LDAP, SSSD and the like.
func getent(database, key string) []string {
	if strings.HasPrefix(key, "-") { // looks like an option
		return nil
	}
	k := database + ":" + key
	if e, ok := entries.Load(k); ok && time.Since(e.(entry).at) < entryLife {
		return e.(entry).fields
	}
	var f []string
	if out, err := exec.Command("getent", "--", database, key).Output(); err == nil {
		f = strings.Split(strings.TrimSpace(string(out)), ":")
	}
	entries.Store(k, entry{f, time.Now()})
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

var asked singleflight.Group // limits a hung name service to blocking one goroutine per user

// UserNames is UserName for many users at once. If ctx ends before the name service has answered, a user gets its
// number as its name.
func UserNames(ctx context.Context, uids []uint32) []string {
	names, answers := make([]string, len(uids)), make([]<-chan singleflight.Result, len(uids))
	for i, uid := range uids {
		names[i] = strconv.FormatUint(uint64(uid), 10)
		answers[i] = asked.DoChan(names[i], func() (any, error) { return UserName(uid), nil })
	}
	for i, answer := range answers {
		select {
		case r := <-answer:
			names[i] = r.Val.(string)
		case <-ctx.Done():
			if len(answer) > 0 {
				names[i] = (<-answer).Val.(string)
			}
		}
	}
	return names
}

// GroupName is UserName for a group.
func GroupName(gid uint32) string {
	id := strconv.FormatUint(uint64(gid), 10)
	if g, err := user.LookupGroupId(id); err == nil {
		return g.Name
	}
	if f := getent("group", id); len(f) > 2 && f[2] == id {
		return f[0]
	}
	return id
}
