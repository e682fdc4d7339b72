package main

import (
	"os"
	"testing"
)

// syncScript syncs between a local disk, a mount, and a second cluster that has the name far. $FAR is its configuration.
const syncScript = `
trap 'cd /; umount -l /mnt/near 2> /dev/null || true' EXIT
mkdir near local back clusters; ln -s "$FAR" clusters/far.toml; export RFS_CLUSTERS=/mnt/clusters
admin --key-file "$CLIENT_KEY" mount -o log=/mnt/near.log --background near
mkdir near/t; chown 1234:1234 near/t local back
# The kernel tells a mount of a close after it has returned.
change() { (cd near/t; as sh -ec "$1"); find near/t -type f -exec /mnt/rfs wait --local {} \; > /dev/null; }
# costs CHANGES COPIED LISTED HASHED
costs() { says 0 "$1; $2 copied, $3 name?(s) listed and $4 hashed in *" admin sync --delete near/t/ far:/t; says 0 '' admin diff near/t far:/t; }

(cd local; as sh -ec 'mkdir -p a/b c; seq 3000000 > a/big; echo 1 > a/b/f; echo 22 > c/g; ln -s nowhere c/link; setfattr -n user.k -v v c/g 2> /dev/null || true')
says 0 '7 created; 21.8 MiB copied,*' user sync local/ near/t
says 0 'no change; 0 B copied,* 0 B hashed*' user sync local/ near/t
costs '8 created' '21.8 MiB' '*' '0 B'
costs 'no change' '0 B' 2 '0 B'
change 'echo 2 > a/b/f'; costs '1 replaced' '2 B' '*' '2 B'
change 'printf x | dd of=a/big bs=1 seek=9000000 conv=notrunc status=none'; costs '1 replaced' '4.00 MiB' '*' '6.00 MiB'
change 'chmod 600 a/b/f'; costs '1 with other attributes' '0 B' '*' '0 B'
chown 77 near/t/c/g; costs '1 with other attributes' '0 B' '*' '0 B'
change 'mv a c/moved'; costs '1 moved' '0 B' '*' '0 B'
change 'mv c/moved a; echo 3 > a/new'; costs '3 created, 2 moved, 2 removed' '2 B' '*' '2 B'
change 'mv a/big c/big'; says 0 '1 created; 0 B copied, * and 0 B hashed *' admin sync near/t/ far:/t
says 0 '*-rw------- *1234*' /mnt/rfs --config "$FAR" ls -l /t/a/b
says 1 'added a/big *' admin diff :/t far:/t
says 0 "$(user hash near/t/c/big | cut -c -64) far:/t/c/big" admin hash far:/t/c/big

# Bytes cross the link once, and the hashes that are recorded on the way are right.
seq 2000000 > back/new; admin put -q back/new /t/new > /dev/null
says 0 '*; 14.2 MiB copied, * and 0 B hashed *' admin sync :/t/new far:/new
says 0 '*; 14.2 MiB copied, * and 14.2 MiB hashed *' admin sync --verify :/t/new far:/again
for copy in near/t/new far:/new; do says 0 "*$(user hash back/new | cut -c -64)*\"bytes_read\": 0 *" admin hash --json $copy; done
rm back/new near/t/new

# A snapshot is a source like any other.
admin quota set /t; user snapshot create near/t s > /dev/null; change 'rm -r a'
says 0 '' admin diff --exclude /a/big :/t/.snapshots/s far:/t
says 0 '4 created; *' user sync --exclude c/ near/t/.snapshots/s/ back
says 0 'create near/t/a/ *' admin sync -l :/t/.snapshots/s/ near/t

says 0 '*"created": 1,*"conflicts": [[]], "failed": [[]] }' admin sync --json --both-ways near/t far:/t
change 'echo here > a/new; rm a/big'; echo there > back/new; says 0 '1 replaced*' admin sync back/new far:/t/a/
says 0 'conflict near/t/a/new -> near/t/a/new.conflict-* 2 created, 1 removed, 1 in conflict; *' admin sync --both-ways far:/t near/t
says 0 '' admin diff near/t far:/t
exec 3< near/t/.rfs-sync.lock; flock 3
admin sync --both-ways :/t far:/t 2>&1 3<&- | { read -r line; flock -u 3; [[ $line == *'another sync is at work in :/t;'* ]]; grep -q '^no change'; }
exec 3<&-

says 2 '*no cluster has the name nowhere: *' admin sync local nowhere:/t
says 2 '*begins with a slash*' admin sync local far:t
says 2 '*--bwlimit fast: want*' admin sync --bwlimit fast local back
says 4 '*far:/nothing: *' admin sync far:/nothing back
says 1 '*near/t/c is inside :/t/: *' admin sync :/t/ near/t/c
`

func TestSyncBetweenClusters(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("mounting needs root")
	}
	far, _ := newStory(t, smallCluster)
	runAsUsers(t, "FAR="+far.config+syncScript)
}
