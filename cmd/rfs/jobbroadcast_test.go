package main

import (
	"strings"
	"testing"
)

const broadcastScript = `ip link set lo up
trap 'cd /; umount -l /mnt/n? /mnt/all 2> /dev/null || true' EXIT
cached() { mkdir -p $1 disk$1; admin "${@:3}" mount -o log=/mnt/$1.log,cache_dir=/mnt/disk$1,cache_size=$2 --background $1; }
admin mount -o log=/mnt/all.log --background all
admin job create 7 --owner 1234:1234
mkdir -p all/{set/d,mixed/closed,big}; head -c 9500000 /dev/urandom > want
cp want all/set/large; ln all/set/large all/set/again; ln -s large all/set/link; : > all/set/empty
for i in {1..140}; do echo $i > all/set/d/$i; done
echo mine > all/jobs/7/f; truncate -s 60M all/big/f
echo open > all/mixed/open; echo secret | tee all/mixed/closed/f > all/mixed/secret; chmod 700 all/mixed/{closed,secret}
mkdir -p all/{model,blobs/d}; echo 1 > all/blobs/a; echo 22 > all/blobs/d/b; echo 333 > all/blobs/unused
admin hash all/set/large all/set/d/1 # the others have no recorded hash
admin umount all; admin mount -o log=/mnt/all.log --background all; ln -s all plain
cached n1 64M; cached n2 64M --key-file "$CLIENT_KEY"; cached n3 64M --key-file "$CLIENT_KEY"

# Each node has a mount of its own. "other" is n3 under another user, and "brief" is n3 until the start.
cat > on <<'END'
#!/bin/sh
node=$1; shift
case $node in
down) echo no route >&2; exit 255 ;;
other) exec setpriv --reuid 99 "$@" ;;
brief) { head -n 1; read -r start; } | "$@" ;;
*) exec "$@" ;;
esac
END
chmod 755 on; ln -s n3 other; ln -s n3 brief
send() { user job broadcast --launch '/mnt/on {node}' --nodes "$1" 7 "${@:2}"; }
ports() { ss -Hltn | wc -l; }

says 2 '*want an absolute path, or one in*' send n1 ../f
says 1 '*no node can take part: n1: /mnt/n1/none: no such file*' send n1,n2,n3 /mnt/{node}/none
says 1 '*no node can take part: n1: /etc: not on a mount of rfs' send n1 /etc
says 1 '*node n1: the files take more than nine tenths of the cache*' send n1,n2,n3 /mnt/{node}/big
says 0 '142 files, 9.06 MiB on 3 of 3 nodes in *; the targets have sent *' send n1,n2,n3 /mnt/{node}/set
says 0 0 ports
for n in n1 n2 n3; do
	admin umount $n; cached $n 64M
	cmp want $n/set/large; cmp <(cat $n/set/d/{1..140}) <(seq 140)
	says 0 '*"pieces": 150, "hit_bytes": 9500452, "missed_bytes": 0,*' user cache status --json $n
done
says 0 '*"complete_nodes": 3, "bytes_from_targets": 0,*' send n1,n2,n3 /mnt/{node}/set --json

says 1 '1 file, 5 B on 2 of 2 nodes *mixed/closed: permission denied*mixed/secret: permission denied*2 paths left out that you may not read, the first is @(closed|secret)' send n1,n2 /mnt/{node}/mixed
says 0 '*"pieces": 151,*' user cache status --json n2
says 1 '0 files, 0 B on 2 of 2 nodes *1 path left out that you may not read*' send n1,n2 /mnt/{node}/mixed/secret
says 1 '1 file, 5 B on 2 of 4 nodes * plain has 0 B: the mount has no cache* down has 0 B: no route *2 nodes will read the rest*' send plain,n1,down,n2 /mnt/{node}/jobs/7
says 1 '* on 1 of 2 nodes * other has 0 B: cannot reach the leading node: *refused*' admin job broadcast --launch '/mnt/on {node}' --nodes n1,other 7 /mnt/{node}/mixed/open
says 1 '1 file, 5 B on 2 of 3 nodes * brief has 0 B: its process has ended*' send brief,n1,n2 /mnt/{node}/mixed/open
says 0 '1 file, 5 B on 1 of 1 node *' as env RFS_JOB_DIR=/mnt/n3/jobs/7 SLURM_JOB_ID=7 SLURM_JOB_NODELIST=n3 /mnt/rfs job broadcast --launch '/mnt/on {node}' 7 f

ln -s ../blobs/a all/model/a; ln -s /mnt/n1/blobs/d all/model/d; ln -s d/b all/model/b; ln -s /bin/sh all/model/sh
says 0 '2 files, 5 B on 2 of 2 nodes * left out /mnt/n1/model/sh: it leads to another file system' send n1,n2 /mnt/{node}/model
ln -s ../mixed/closed/f all/model/hidden; ln -s none all/model/lost; ln -s ../mixed/secret all/model/secret
says 1 '2 files, 5 B *hidden: permission denied*lost: *leads to nothing*secret: permission denied*4 paths left out*' send n1,n2 /mnt/{node}/model
says 0 '*"pieces": 154,*' user cache status --json n2
ln -s ../big all/model/big
says 1 '*node n1: the files take more than nine tenths of the cache*' send n1,n2 /mnt/{node}/model

admin snapshot create --local all/jobs/7 then; echo new > all/jobs/7/f
says 0 '1 file, 5 B on 2 of 2 nodes *' send n1,n2 /mnt/{node}/jobs/7/.snapshots/then
exec 3>> n1/set/d/7 4>> n2/set/d/7 # a writer on another mount counts only until it is idle
says 1 '*left out /mnt/n1/set/d/7: it is being written*2 B left out, such as inode *: it is being written' send n1,n2 /mnt/{node}/set/d
exec 3>&- 4>&-
says 0 0 ports

# The port closes, too, if the command or the agent is killed.
begin() {
	coproc agent { exec /mnt/rfs job broadcast-node n1; }
	echo '{"Job": "7", "Path": "/mnt/n1/set/empty"}' >&${agent[1]}; read -r -u ${agent[0]} note
	addr=${note#*Addr\":}; addr=${addr%\}}
	echo '{"Names": ["n1"], "Peers": [{"Addr": '$addr'}]}' >&${agent[1]}; read -r -u ${agent[0]} note
	says 0 1 ports
}
begin; pid=$agent_PID notes=${agent[0]}; exec {notes}<&-; wait $pid
says 0 0 ports
begin; kill -KILL $agent_PID
until [ $(ports) = 0 ]; do :; done
`

// The nodes have a network of their own, in which their ports can be counted.
func TestBroadcast(t *testing.T) {
	runAsUsersOn(t, cachingCluster(), "export -f admin as user says; exec unshare --net bash -euO extglob -c '"+strings.ReplaceAll(broadcastScript, "'", `'\''`)+"'")
}
