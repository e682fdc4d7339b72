package main

import (
	"encoding/json"
	"strings"
	"testing"

	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/raftmeta/attr"
)

func (s *story) groups() (all []admin.GroupLine) {
	s.t.Helper()
	if err := json.Unmarshal([]byte(s.must("meta", "group", "ls", "--json")), &all); err != nil {
		s.t.Fatal(err)
	}
	return all
}

// prints runs the command, and wants a text in its output.
func (s *story) prints(text string, args ...string) {
	s.t.Helper()
	if _, out, errs := s.rfs(args...); !strings.Contains(out, text) {
		s.t.Errorf("rfs %s: want %q in:\n%s%s", strings.Join(args, " "), text, out, errs)
	}
}

func TestTheLifeOfAGroup(t *testing.T) {
	t.Parallel()
	s, _ := newStory(t, smallCluster)
	s.prints("metadata group 2 runs on", "meta", "group", "add", "--count", "2")
	s.prints("leader", "meta", "members", "--group", "2")
	s.must("mkdir", "-p", "--group", "2", "/proj/climate")
	s.prints("in metadata group 2", "stat", "/proj/climate")
	s.must("job", "create", "7", "--owner", "5:6", "--group", "1", "--spread")
	s.prints("1, spread", "job", "ls")

	s.fails(cli.ExitUsage, "want 1 to 63", "meta", "group", "add", "--count", "0")
	s.fails(cli.ExitUsage, "want a group's number", "meta", "group", "rm", "two")
	s.fails(cli.ExitNotFound, "rfs meta group ls", "meta", "members", "--group", "9")
	s.fails(cli.ExitError, "rfs meta group drain 2", "meta", "group", "rm", "2")
	s.fails(cli.ExitError, "not lost", "meta", "group", "rm", "2", "--lost")
	s.fails(cli.ExitError, "not lost", "meta", "group", "rm", "2", "--lost", "--yes")
	s.fails(cli.ExitError, "group 0 has the cluster map", "meta", "group", "rm", "0", "--lost", "--yes")
	s.must("meta", "group", "drain", "2")
	s.prints("group 2 has /proj/climate", "meta", "group", "ls")
	s.fails(cli.ExitError, "takes no directories", "mkdir", "--group", "2", "/late")
	s.must("rm", "-r", "/proj")
	s.until("the group closes", func() bool { return s.groups()[2].State == attr.GroupClosed })
	s.must("meta", "group", "rm", "2")
	if all := s.groups(); len(all) != 2 || !all[1].Answers {
		t.Errorf("groups: %+v", all)
	}
}

// Two mounts make directories in a spread one, which a user without a key has made.
const spreadScript = `trap 'cd /; umount -l /mnt/job /mnt/all 2> /dev/null || true' EXIT
for m in all job; do admin --key-file "$CLIENT_KEY" mount -o log=/mnt/$m.log --background $m; done
mkdir all/mine; chown 1234 all/mine
says 1 '*permission denied' user mkdir --spread all/theirs
says 1 '*not on a mount of rfs' user mkdir --spread /tmp/elsewhere
says 2 '*none does not exist*' user mkdir --group 1 all/mine/placed
umask 027; user mkdir -p --spread all/mine/run/ranks
says 0 '750 1234' stat -c '%a %u' job/mine/run/ranks
as mkdir all/mine/run/{a,ranks/a} job/mine/run/{b,ranks/b}
says 0 0 eval 'user stat all/mine/run/{a,b} | grep -c "in metadata group 1" || true'
says 0 1 eval 'user stat all/mine/run/ranks/{a,b} | grep -c "in metadata group 1"'
as mkdir -p all/mine/in/{a,b}; as cp /etc/passwd all/mine/in/a/f; as ln all/mine/in/{a,b}/f
RFS_JOB_DIR=/mnt/all/mine/run/ranks user job stage-in -q ranks /mnt/all/mine/in .
cmp /etc/passwd job/mine/run/ranks/a/f; cmp /etc/passwd job/mine/run/ranks/b/f
`

func TestAUserSpreadsADirectory(t *testing.T) {
	o := smallCluster
	o.Groups = 2
	runAsUsersOn(t, o, spreadScript)
}

func TestAGroupThatDoesNotAnswer(t *testing.T) {
	t.Parallel()
	o := smallCluster
	o.Replicas = 3
	s, d := newStory(t, o)
	s.must("meta", "group", "add", d.ClientConfig().Meta[2])
	s.must("meta", "group", "add", d.ClientConfig().Meta[0])
	s.must("job", "create", "7", "--owner", "5:6", "--group", "1")
	s.must("job", "create", "8", "--owner", "5:6", "--group", "2")
	s.must("mkdir", "--group", "2", "/jobs/7/two")
	s.must("mkdir", "--group", "1", "/jobs/7/two/one") // only the group that stops knows its path
	s.must("quota", "set", "/jobs/7/two", "--files", "100")
	s.prints("health: ok", "status")
	if err := d.StopMeta(2); err != nil {
		t.Fatal(err)
	}
	s.must("mkdir", "/works") // after an election
	s.prints("no replica of metadata group 1 leads, and its directories wait: /jobs/7 and 1 more", "status")
	s.prints("7", "ls", "/jobs")
	s.prints("does not answer", "meta", "group", "ls")
	s.prints("1 (does not answer)", "job", "ls")
	s.until("the quotas of the other groups are listed", func() bool { // on a busy machine, they can miss the timeout, too
		code, out, errs := s.rfs("quota", "ls", "--timeout", "2s")
		return code != 0 && strings.Contains(out, "/jobs/8") && strings.Contains(errs, "the list is not complete: list the quotas: metadata group 1")
	})

	s.fails(cli.ExitUsage, "would be lost for good (/jobs/7 and 1 more): add --yes", "meta", "group", "rm", "1", "--lost")
	s.prints("rfs fsck --repair", "meta", "group", "rm", "1", "--lost", "--yes")
	s.must("quota", "ls")
	s.prints("metadata group 1 was given up, and its directories still have names: /jobs/7", "status")
	s.must("job", "end", "7")
	s.rfs("fsck", "--repair")
	if _, out, _ := s.rfs("status"); strings.Contains(out, "given up") || !strings.Contains(out, "health:") {
		t.Errorf("after the check, the status is:\n%s", out)
	}
}
