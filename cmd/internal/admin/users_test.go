package admin

import (
	"os"
	"path/filepath"
	"testing"

	"rfs/internal/host"
)

// Users and groups that only the host's name services know can own spaces.
func TestOwnersOfNameServices(t *testing.T) {
	dir := t.TempDir()
	const script = `#!/bin/sh
[ "$1" = -- ] || exit 1 # a name must not become a flag
case "$2 $3" in
"passwd ldap-ada" | "passwd 471100") echo "ldap-ada:*:471100:471200:Ada:/home/ada:/bin/sh" ;;
"group ldap-crew" | "group 471300") echo "ldap-crew:*:471300:" ;;
*) exit 2 ;;
esac
`
	if err := os.WriteFile(filepath.Join(dir, "getent"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	for owner, want := range map[string][2]uint32{
		"ldap-ada": {471100, 471200}, "471100": {471100, 471200}, "ldap-ada:ldap-crew": {471100, 471300}, "471100:471300": {471100, 471300},
	} {
		if uid, gid, err := ParseOwner(owner); err != nil || uid != want[0] || gid != want[1] {
			t.Errorf("%s: %d:%d, %v; want %v", owner, uid, gid, err, want)
		}
	}
	if _, _, err := ParseOwner("ldap-eve"); err == nil {
		t.Error("a user whom nobody knows is taken")
	}
	if u, g := host.UserName(471100), host.GroupName(471300); u != "ldap-ada" || g != "ldap-crew" {
		t.Errorf("names: %s, %s", u, g)
	}
}
