package main

import (
	"os"
	"regexp"
	"testing"
)

// policyScript begins in a cluster that has the policy of docs/admin/deploy.md.
const policyScript = `
trap 'cd /; umount -l /mnt/all /mnt/bound 2> /dev/null || true' EXIT
node() { admin --key-file "$CLIENT_KEY" "$@"; }
mkdir -p all bound; node mount -o log=/mnt/all.log --background all
admin job create 1 --owner 1234:1234 > /dev/null; cd all/jobs/1
says 0 'policy of . value snapshot-interval 1m* max-snapshots 32 max-user-snapshots 128 flush-interval 10s max-held 10.0 TiB grace 1 day protect false no-watch false' user policy show
says 2 '*say what changes*' admin policy set /
says 2 '*only an admin*' user policy set /jobs/1 --reset
says 1 "*a member's cluster key*" node policy set / --reset
says 1 '*no quota of its own*' admin policy set /jobs --protect
says 1 '*set them at /' admin policy set /jobs/1 --max-user-snapshots 1
says 0 '*"max_snapshots": 32*' admin policy set / --flush-interval 0 --snapshot-interval 1d --json
says 1 '*turned watching off*' user watch /mnt/all

as sh -c 'mkdir -p secret/in; seq 100000 > big; echo 1 > small'
says 0 old user snapshot create . old
says 1 '*one snapshot in 24h*try again in*' user snapshot create . soon
says 1 '*give --every at least*' user snapshot create . --every 1s --keep 2
says 0 new admin snapshot create /jobs/1 new
says 0 '*The newest then stays for 1 day*' admin snapshot create /jobs/1 --max-held 1KiB
says 1 '*only an admin*' user snapshot create . --max-held 1MiB
rm big; while [[ $(user snapshot ls) != *'was removed'* ]]; do :; done
says 0 '*new stays until 20* old was removed at 20*: snapshots held 575 KiB of 1.00 KiB.' user snapshot ls
user snapshot restore new big > /dev/null; seq 100000 | cmp - big

admin policy set /jobs/1 --snapshot-interval 2s > /dev/null; mkdir -m 777 /mnt/out
for i in 1 2; do says 0 '* file*' as env RFS_JOB_DIR="$PWD" /mnt/rfs job stage-out 1 --snapshot small /mnt/out/$i; done # waits for its turn

admin trash set /jobs/1 --keep 1d > /dev/null; rm small; sync .
says 0 '*protect true*' admin policy set /jobs/1 --protect
says 1 '*protected*' node snapshot rm /jobs/1 new
says 1 '*protected*' node trash set /jobs/1 --keep 1s
says 1 '*protected*' node trash empty /jobs/1
says 1 '*protected*' user trash empty .
says 1 '*not permitted*' mv /mnt/all/jobs/1 "$(admin job create 2 --owner 0:0 > /dev/null; echo /mnt/all/jobs/2)"
user trash restore small > /dev/null; [[ -s small ]]
says 0 '*1 snapshot removed' admin snapshot rm /jobs/1 new

# Only the snapshot of a user's stage-out is not protected.
admin policy set /jobs/1 --snapshot-interval 0 > /dev/null; admin snapshot create /jobs/1 --max-held 1GiB > /dev/null
says 0 '* file*' as env RFS_JOB_DIR="$PWD" /mnt/rfs job stage-out 1 --snapshot small /mnt/out/3
says 0 '!(*stage-out-*)' user snapshot ls
says 0 mine user snapshot create . mine; says 0 stage-out-1 admin snapshot create /jobs/1 stage-out-1
for name in mine stage-out-1; do says 1 '*protected*' user snapshot rm . $name; done

# A container that has one directory learns no names of others.
admin purge set / --older 60d --no-trash --exempt /merger/plans --exempt '*.keep' > /dev/null
cd /mnt; mount --bind all/jobs/1/secret/in bound
way() { as /usr/bin/python3 -c '
import base64, fcntl, json, os
b = bytearray(json.dumps({"Request": "subtree-query", "Args": "WgA="}).encode().ljust(16376, b"\0"))  # ListSnapshots
n = fcntl.ioctl(os.open("bound", os.O_RDONLY), 0xfff8f772, b)
print(b"secret" in base64.b64decode(json.loads(b[:n])["Reply"]))'; }
says 0 True way; says 0 '*merger*' user trash show bound
umount all
says 0 False way; says 0 '!(*merger*)' user trash show bound; says 0 '*.keep*' user trash show bound
`

func TestThePolicyOfTheDeployment(t *testing.T) {
	page, err := os.ReadFile("../../docs/admin/deploy.md")
	if err != nil {
		t.Fatal(err)
	}
	runAsUsers(t, "admin "+regexp.MustCompile(`policy set / .*`).FindString(string(page))+policyScript)
}
