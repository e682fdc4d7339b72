package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"rfs"
	"rfs/internal/config"
	"rfs/internal/host/hosttest"
	"rfs/node"
)

// usersPrelude begins a script in which the user 1234, without key or configuration, asks mounts that have a client's key.
const usersPrelude = `set -eu
mount --make-rprivate /
# The namespace has copies of other tests' mounts. Each goes by itself when its test removes the mount point.
others() { awk '$3 == "fuse.rfs" { print $2 }' /proc/mounts; }
for m in $(others | tac); do umount -cil "$(printf %b "${m//\\/\\0}")" || true; done
[[ -z $(others) ]] || { echo "still mounted: $(others)"; exit 1; }
mount -t tmpfs tmp /mnt; cd /mnt; mkdir all job bound; touch rfs; mount --bind "$EXE" rfs
admin() { /mnt/rfs --config "$CONFIG" "$@"; }
as() { setpriv --reuid 1234 --regid 1234 --groups "$(seq -s, 5000 5050)" env RFS_CONFIG=/mnt/none "$@"; }
user() { as /mnt/rfs "$@"; }
# says CODE PATTERN COMMAND...: the output, on one line with single blanks, is as the pattern says.
says() {
	local code=0 out
	out=$("${@:3}" 2>&1) || code=$?
	# On a slow machine any command may say that it is waiting.
	out=$(sed '/^rfs: the metadata service does not answer; rfs keeps trying:$/,+1d' <<< "$out" | tr -s ' \n' ' ')
	[[ $code == "$1" && ${out% } == $2 ]] || { echo "${*:3}: exit $code: $out; want $1: $2"; exit 1; }
}
`

const usersScript = `says 2 '*none does not exist*this node has none*' user du /
admin job create 1 --owner 1234:1234 --size 10MiB --files 50
admin job create 2 --owner 4321:4321 --size 20MiB
admin quota set --user 1234 --user 4321 --size 5MiB
admin quota set --group 5050 --group 77 --files 30
trap 'cd /; umount -l /mnt/bound /mnt/job /mnt/all 2> /dev/null || true' EXIT
admin --key-file "$CLIENT_KEY" mount -o log=/mnt/all.log --background all
mkdir -p all/p/{open,closed,names,mine,passage/in}; cd all/p
head -c 1000 /dev/zero | tee {open,closed,names,mine,passage/in}/f > /dev/null
chmod 700 closed; chmod 744 names; chmod 711 passage; chown -R 1234:1234 mine; chmod 400 mine; ln -s open/f link
admin quota set /p /p/closed /p/passage/in --size 1GiB
while [[ $(admin quota ls) == *+* ]]; do :; done

says 0 'quota of used limit files limit /mnt/all/jobs/1 0 B 10.0 MiB 1 50 /mnt/all/p * user 1234 1000 B 5.00 MiB 3 - group 5050 0 B - 0 30' user quota ls
says 0 '!(*closed*|*passage*|*jobs/2*|*4321*|*group 77*)' user quota ls
says 0 '* /mnt/all/p 2.93 KiB 1.00 GiB * passage/in 1000 B * user 1234 *' user quota ls link passage/in
says 0 'quota of used limit files limit user 1234 1000 B 5.00 MiB 3 -' user quota ls ..
says 4 '* 1000 B 2 open rfs: du nope: no such file*' user du nope open
says 1 '*permission denied' user quota ls ../jobs/2
says 1 '*only the quotas of your own*' user quota ls --user 4321
says 0 '*"closed": 4*' eval 'user du --json || true'
says 1 '*du names: permission denied* 1000 B 8 . *' user du
says 1 '*du names: permission denied* 1.95 KiB 9 . *' as unshare --user --map-root-user --pid --fork /mnt/rfs du
says 1 '*root only in a user namespace*userns*' as unshare --user --map-root-user /mnt/rfs mount mine
says 2 '*none does not exist*' as unshare --user --map-root-user /mnt/rfs mount -o userns mine
says 0 '* 4.88 KiB 13 /p' admin du /p
says 0 '* 4.88 KiB 13 .' admin du --local
says 0 'link: link, * points to open/f * passage/in/f: file, * ec:2+1, * 2 parity node* up' user stat link passage/in/f
says 1 '*permission denied' user stat closed/f
says 1 '*not on a mount of rfs (paths are local*' user stat /etc
says 0 '1: active, * path /mnt/all/jobs/1, *' user job show 1
says 4 '*no space that you may enter*' user job show 2

mkdir -p ../many/{1..70}; admin quota set /many/{1..70} # more than a page
says 0 70 eval 'user quota ls --timeout 3m | grep -c /many/' # a page takes 130 queries

# df: the user's bytes, and the files of the job or of the group that new files get.
df=(stat -f -c '%b %c')
says 0 '1280 50' as "${df[@]}" ../jobs/1
as mkdir ../jobs/1/shared; as chgrp 5050 ../jobs/1/shared; as chmod g+s ../jobs/1/shared
says 0 '1280 30' as "${df[@]}" ../jobs/1/shared
says 0 '2560 50' "${df[@]}" ../jobs/1
says 0 '!(5120 *)' as "${df[@]}" ../jobs/2

cd /mnt; mount --bind all/p/open bound
admin --key-file "$CLIENT_KEY" mount -o log=/mnt/job.log --job 1 --background job; umount all
says 0 '* above /mnt/bound 2.93 KiB * /mnt/job 0 B 10.0 MiB 2 50 user *' user quota ls
says 0 '1: active, * path /mnt/job, mounted by 1 clients' user job show 1
says 4 '*no space that you may enter*' admin job show --local 2
admin quota set --user 1234 --files 4; says 0 '* user 1234 * 4 4 full' user quota ls --user 1234
`

func TestUsersSeeTheirOwn(t *testing.T) { runAsUsers(t, usersScript) }

func runAsUsers(t *testing.T, script string) { runAsUsersOn(t, smallCluster, script) }

func runAsUsersOn(t *testing.T, o node.DevOptions, script string) {
	hosttest.Needs(t, hosttest.RootMounts)
	t.Parallel()
	o.Dir = t.TempDir()
	id, _, err := config.NewIdentity().Add(rfs.KeyClient, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	key := filepath.Join(t.TempDir(), "client.key")
	for path, id := range map[string]config.Identity{filepath.Join(o.Dir, "cluster.key"): id, key: id.WithRole(rfs.KeyClient)} {
		if err := id.Write(path); err != nil {
			t.Fatal(err)
		}
	}
	s, _ := newStory(t, o)
	c := exec.CommandContext(t.Context(), "unshare", "--mount", "bash", "-O", "extglob", "-c", usersPrelude+script)
	c.Env = append(os.Environ(), "EXE="+testBinary, "CONFIG="+s.config, "CLIENT_KEY="+key)
	if out, err := c.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
