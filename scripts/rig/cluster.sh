#!/usr/bin/env bash
# usage: scripts/rig/cluster.sh BIN     (in the rig, as root; BIN holds rfs and rfsd, built with the tag rdma, and the preload library)
# Tests a cluster of separate daemons whose payload goes over RDMA, also while RDMA fails:
#
#	client 10.0.0.1 --- rxe0 ======= rxe1 --- 10.0.0.2: 3 metadata replicas, 6 targets, ec:4+2
#
# 1. A tree is copied into the cluster and compared. A ring reads it without a copy. RIG_PROGRAMS names parts of librfs/programs.sh to run then.
# 2. A target is killed, and the tree is read again.
# 3. The client's device is removed while a file is written, and TCP takes over.
# 4. The device comes back, and RDMA takes over again.
# The device's packet counters must show that the payload went over RDMA. The output has the form of a Go test's.
#
# In the rig's back end roce each target has an address of its own, since one process speaks RoCE there, and 3. and 4. are left out.
set -euo pipefail
bin=$1 dir=/dev/shm/rfs-rig
mode=auto per_mib=256 # packets of at most 4 KiB
[ "$RFS_RIG" != roce ] || mode=roce per_mib=8 # the kernel counts joined packets, of some 64 KiB
export PATH=$bin:$PATH RFS_CONFIG=$dir/client.toml
mkdir -p "$dir"/{log,mnt,tree}

# host NAME COMMAND... replaces the shell with a command that seems to run on a machine of its own: it has another
# boot id, and peers with different boot ids do not use Unix sockets. Nor does it hold the client's mount. This script runs as the client.
host() {
	echo "$1" >"$dir/$1.id"
	[ "$1" = client ] || there=${RIG_THERE:-}
	exec ${there:-} unshare --mount --propagation private sh -c 'umount -l "${0%/*}/mnt" 2>/dev/null; mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"' "$dir/$1.id" "${@:2}"
}
[ "$(cat /proc/sys/kernel/random/boot_id)" = client ] || host client "$0" "$@"

say() { echo "$SECONDS s: $*"; }
die() {
	say "FAIL: $*"
	exit 1
}
until_ok() { # SECONDS COMMAND...
	local end=$((SECONDS + $1))
	until ("${@:2}") >"$dir/last" 2>&1; do
		[ $SECONDS -lt $end ] || die "timeout after $1 s: ${*:2}: $(cat "$dir/last")"
		sleep 1
	done
}

daemon() { # NAME PORT ROLE
	local mode=$mode addr=10.0.0.2 devices=
	[ "$3" = storage ] || mode=tcp # metadata replicas carry no payload, and queue pairs are slow in a guest
	if [ "$mode" = roce ]; then
		addr=10.0.0.1${2: -1} devices="devices = [\"10.0.0.1${2: -1}\"]"
	fi
	mkdir -p "$dir/$1/t"
	cat >"$dir/$1.toml" <<-END
		[cluster]
		key_file = "$dir/key"
		meta = ["10.0.0.2:7401", "10.0.0.2:7402", "10.0.0.2:7403"]
		[node]
		roles = ["$3"]
		failure_domain = "$1"
		listen = "$addr:$2"
		advertise = "$addr:$2"
		socket = "$dir/$1/sock"
		state_dir = "$dir/$1/state"
		[transport]
		mode = "$mode"
		$devices
		streams = 1
		arena = "32MiB"
		window = "8MiB"
		[http]
		listen = ""
	END
	if [ "$3" = meta ]; then
		printf '[meta]\ndir = "%s"\n' "$dir/$1/meta"
	else
		printf '[[storage.target]]\ndir = "%s"\ncapacity = "256MiB"\n' "$dir/$1/t"
	fi >>"$dir/$1.toml"
	host "$1" rfsd run --config "$dir/$1.toml" 2>"$dir/log/$1" &
	pids[$1]=$!
}

packets() {
	[ "$mode" != roce ] || { awk '$1 == "Udp:" {n = $2 + $5} END {print n}' /proc/net/snmp; return; }
	cat /sys/class/infiniband/*/ports/1/hw_counters/sent_pkts | awk '{n += $1} END {print n + 0}'
}

# carried WHAT MIB COMMAND... checks that at least MIB MiB of the command's payload went over RDMA. 
carried() {
	local before after
	before=$(packets)
	"${@:3}" || die "$1"
	after=$(packets)
	[ $(((after - before) / per_mib)) -ge "$2" ] || die "$1: only $((after - before)) packets went over RDMA, too few for $2 MiB: another transport carried the payload"
	say "$1: $((after - before)) packets over RDMA"
}

mount_it() { rfs mount --background -o "transport=$mode,log=$dir/log/client,metrics=127.0.0.1:7499" "$dir/mnt"; }
remount() { # drops the client's cached data
	rfs umount "$dir/mnt"
	mount_it
}
reaches() { # CARRIER: the client reaches a target over it
	rfs status --config "$dir/auto.toml" | tee /dev/stderr | grep "10\.0\.0\.[12]*:7411 *$1"
}
targets_up() { [ "$(rfs target ls | grep -cw up)" = "$1" ]; }
copy() { cp -r "$tree" "$dir/mnt/tree" && sync -f "$dir/mnt"; }
compare() { remount && diff -r "$tree" "$dir/mnt/tree"; }
write() { dd if="$dir/file" of="$dir/mnt/$1" bs=1M conv=fsync status=none; }

end() {
	local rc=$? verdict=PASS
	[ $rc = 0 ] || {
		verdict=FAIL
		"$(dirname "$0")/../../internal/base/testlogs/keep.sh" rdma-cluster "$dir"/log/* || true
	}
	# shellcheck disable=SC2046 # a word each
	kill $(jobs -p) 2>/dev/null
	umount -l "$dir/mnt" 2>/dev/null || true
	wait
	rm -rf "$dir"
	printf '%s\n' "--- $verdict: TestCluster ($SECONDS.00s)" $verdict
}
trap end EXIT
declare -A pids
echo "=== RUN   TestCluster"
exec 2>&1
rfsd cluster key "$dir/key" >/dev/null
cat >"$dir/auto.toml" <<-END
	meta = ["10.0.0.2:7401", "10.0.0.2:7402", "10.0.0.2:7403"]
	key_file = "$dir/key"
	[transport]
	mode = "$mode"
	streams = 1
	arena = "64MiB"
	window = "8MiB"
END
# Commands that only show state need no device, which is slow to open in a guest.
sed 's/^mode = .*/mode = "tcp"/' "$dir/auto.toml" >"$RFS_CONFIG"
for i in 1 2 3; do daemon meta$i 740$i meta; done
listens() { : </dev/tcp/10.0.0.2/"$1"; }
for i in 1 2 3; do until_ok 200 listens 740$i; done
until_ok 200 rfsd cluster init --config "$dir/meta1.toml"
for i in 1 2 3 4 5 6; do daemon store$i 741$i storage; done
until_ok 200 targets_up 6
rfs pool create default ec:4+2 --slots 8
mount_it
[ "$mode" = roce ] || until_ok 200 reaches rdma # another process at the mount's address has no RoCE

tree=$dir/tree
cp -r "$(dirname "$0")/.." "$tree/scripts"
head -c 12M /dev/urandom >"$tree/big"
carried "a tree is copied in" 18 copy # 12 MiB in 4+2
carried "and read back" 12 compare
copied() { (exec 3<>/dev/tcp/127.0.0.1/7499 && printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3 && grep bytes_copied <&3); }
by_ring() { RFS_PRELOAD_EAGER=1 rfs run --debug -- dd if="$dir/mnt/tree/big" iflag=direct bs=1M status=none | cmp - "$tree/big"; }
in_place() { # a read that takes too long is repeated through the arena
	local before after
	before=$(copied) && by_ring && after=$(copied) && echo "$before, then $after" && [ "$after" = "$before" ]
}
carried "a ring reads it" 12 by_ring
until_ok 200 in_place
# shellcheck disable=SC2086 # a word each
[ -z "${RIG_PROGRAMS:-}" ] || "$(dirname "$0")/../../librfs/programs.sh" "$bin/librfs-preload.so" "$dir/mnt" "$dir/mnt" $RIG_PROGRAMS

say "a target is killed"
kill -KILL "${pids[store3]}"
until_ok 200 targets_up 5
carried "the tree is read without it" 12 compare
daemon store3 7413 storage
until_ok 200 targets_up 6

head -c 12M /dev/urandom >"$dir/file"
if [ "$mode" = roce ]; then
	rfs umount "$dir/mnt"
	ended() { ! pgrep -f "[r]fs mount .*$dir/mnt"; }
	until_ok 60 ended # the mount says goodbye to the daemons
	exit
fi
say "the client's device goes while a file is written"
keep_writing() { until [ -e "$dir/enough" ]; do write away || return 1; done; }
keep_writing &
writer=$!
until [ -s "$dir/mnt/away" ]; do sleep 0.1; done
ip link set veth0 down # processes do not notice a deleted rxe device by itself
rdma link del rxe0
ip link set veth0 up
ip route replace 10.0.0.2/32 dev veth0 src 10.0.0.1 table 101
touch "$dir/enough"
wait $writer || die "the writer saw an error"
[ ! -e /sys/class/infiniband/rxe0 ] || die "rxe0 is still there"
before=$(packets)
remount
cmp "$dir/file" "$dir/mnt/away" || die "what was written while the device went is not what is read"
until_ok 200 reaches tcp
say "TCP carried on ($(($(packets) - before)) packets over RDMA since)"

rdma link add rxe0 type rxe netdev veth0
moves_over() { carried "with a device again" 18 write back; }
until_ok 200 moves_over
cmp "$dir/file" "$dir/mnt/back"
say "RDMA took over again"
rfs umount "$dir/mnt"
