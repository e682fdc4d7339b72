package cluster

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"rfs/mount/mounttest"
)

// A metadata replica comes back with an empty disk. It is reported as lost, and votes again after it was removed and
// added. Its number changes, so this test must run after those that use the replicas' numbers.
func TestReplicaLosesItsDisk(t *testing.T) {
	m := start(t)
	b := content(6, 5<<20)
	mounttest.Check(t, store("replicas", b, nil))
	m.do("kill", "meta3")
	mounttest.Check(t, os.RemoveAll(filepath.Join(dir, "meta3", "meta")))
	m.do("start", "meta3")
	const at = "10.77.0.13:7440"
	mounttest.Eventually(t, "the replica is called lost", func() bool { return roles(t)[at] == "lost" })
	// The command changes nothing and succeeds if the replica does not tell the leader in time that its store is gone.
	mounttest.Eventually(t, "a replica that has forgotten what it promised is not added again under its number", func() bool {
		_, err := try(t, ".", "rfs", "meta", "add", at)
		return err != nil
	})
	changeMembers(t, "remove", "3")
	changeMembers(t, "add", at)
	if got := roles(t); len(got) != 3 || got[at] != "voter" && got[at] != "leader" {
		t.Errorf("the replicas are %v", got)
	}
	mounttest.Check(t, verify("replicas", b, nil))
}

// changeMembers runs `rfs meta`. The leader refuses a change while a replica takes more than a second to answer it.
func changeMembers(t *testing.T, verb, replica string) {
	t.Helper()
	mounttest.Eventually(t, "the replicas answer the leader", func() bool {
		out, err := try(t, ".", "rfs", "meta", verb, replica)
		if err != nil && !strings.Contains(out, "does not answer") && !strings.Contains(out, "no metadata replica answers") {
			t.Fatalf("rfs meta %s %s: %v\n%s", verb, replica, err, out)
		}
		return err == nil
	})
}

// roles returns the role of the replica at each address, from `rfs meta members`.
func roles(t *testing.T) map[string]string {
	t.Helper()
	var members []struct {
		Addr struct{ Address string }
		Role string
	}
	mounttest.Check(t, json.Unmarshal([]byte(run(t, ".", "rfs", "meta", "members", "--json")), &members))
	out := map[string]string{}
	for _, m := range members {
		out[m.Addr.Address] = m.Role
	}
	return out
}
