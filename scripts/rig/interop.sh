#!/usr/bin/env bash
# usage: scripts/rig/interop.sh BIN     (in the rig, as root; BIN holds rfs, rfsd, rfs-bench and lend, built with the tags rdma and dpdk)
# Tests that the kernel's soft-RoCE and rfs's own RoCE v2 understand each other:
#
#	rxe2 10.0.1.1 ======= 10.0.1.2, in a network namespace of its own, where rfs itself speaks RoCE over UDP,
#	                      10.0.1.3  or over a port of DPDK on the same interface (net_af_packet)
#
# 1. Over UDP each end is server once. rfs-bench sends random bytes there and back, compares them, and measures.
# 2. perftest on soft-RoCE writes and reads memory of the other end, if it is installed.
# 3. A cluster has one daemon on soft-RoCE and one on the port. A client on soft-RoCE writes a file and reads it back. That takes both, since
#    each has half of the shards of every stripe. Their metrics must show that the payload went over RDMA.
#    If tshark is installed, it must find no malformed packet of theirs.
#
# The output has the form of a Go test's. In the rig's back end roce, rfs itself speaks RoCE at 10.0.1.1, too.
set -euo pipefail
bin=$1 dir=$(mktemp -d) kernel=rdma
[ "$RFS_RIG" != roce ] || kernel=roce
mkdir "$dir/mnt"
end() {
	local rc=$? verdict=PASS
	[ $rc = 0 ] || {
		verdict=FAIL
		"$(dirname "$0")/../../internal/base/testlogs/keep.sh" rdma-interop "$dir"/*.log || true
	}
	umount -l "$dir/mnt" 2>/dev/null || true
	# shellcheck disable=SC2046 # a word each
	kill $(jobs -p) 2>/dev/null
	wait # soft0 and rxe2 end with the other namespace
	rm -rf "$dir"
	printf '%s\n' "--- $verdict: TestInterop ($SECONDS.00s)" $verdict
}
trap end EXIT
echo "=== RUN   TestInterop"
exec 2>&1
ip link add soft0 type veth peer name soft1
unshare --net sleep infinity &
there="nsenter --net=/proc/$!/ns/net"
until [ "$(readlink /proc/$!/ns/net)" != "$(readlink /proc/self/ns/net)" ]; do sleep 0.1; done
ip link set soft1 netns $!
ip addr add 10.0.1.1/24 dev soft0
ip link set soft0 mtu 9000 up
$there ip addr add 10.0.1.2/24 dev soft1
$there ip link set soft1 mtu 9000 up
$there ip link set lo up
if [ $kernel = rdma ]; then
	rdma link add rxe2 type rxe netdev soft0
else
	ip link set soft0 gso_max_segs 1 # a virtual link carries messages that the kernel has not divided into packets, and a real one does not
fi
"$bin/rfsd" cluster key "$dir/key" >/dev/null

# talk SERVER MODE ADDRESS CLIENT MODE: SERVER and CLIENT are commands that run others, at one end each.
talk() {
	$1 "$bin/rfs-bench" transport --transport "$2" --listen "$3:7500" --key-file "$dir/key" >"$dir/listens" &
	local server=$!
	until [ -s "$dir/listens" ]; do
		kill -0 $server
		sleep 0.1
	done
	$4 "$bin/rfs-bench" transport --transport "$5" --connect "$3:7500" --key-file "$dir/key" --kind write,read --size 100B,1MiB --depth 4 --time 100ms --json >"$dir/rows"
	grep '"carrier"\|"calls"' "$dir/rows" | xargs
	grep -q '"carrier": "rdma"' "$dir/rows" # an emulated guest may be too slow for a queue pair's timeouts, and TCP takes over for a while
	kill $server
	wait $server || true
	rm "$dir/listens"
}
talk "$there" roce 10.0.1.2 env $kernel
talk env $kernel 10.0.1.1 "$there" roce

# perftest, which knows nothing of rfs, writes memory of a process there that speaks RoCE over UDP, and reads it.
if [ $kernel = rdma ] && command -v ib_write_bw >/dev/null; then
	$there "$bin/lend" 10.0.1.2 >"$dir/lent" &
	lender=$!
	lends() { # N: it has printed so many lines
		until [ "$(wc -l <"$dir/lent")" -ge "$1" ]; do
			kill -0 $lender
			sleep 0.1
		done
	}
	lends 1
	ib_write_bw --ib-dev rxe2 --size 65536 --iters 50 10.0.1.2 | grep '^ 65536'
	ib_read_lat --ib-dev rxe2 --size 4096 --iters 50 10.0.1.2 | grep '^ 4096'
	lends 3
	kill $lender
	wait $lender || true
	cat "$dir/lent"
	# Random bytes are written, of which one in 256 is 0. Each READ takes a packet.
	awk '/^changed/ {changed[n++] = $2; sent = $NF} END {exit changed[0] < 60000 || changed[1] > 0 || sent < 50}' "$dir/lent"
fi

say() { echo "$SECONDS s: $*"; }
until_ok() { # COMMAND... until it works, for some minutes
	local end=$((SECONDS + 300))
	until ("$@") >"$dir/last" 2>&1; do
		[ $SECONDS -lt $end ] || { say "timeout: $*: $(cat "$dir/last")"; return 1; }
		sleep 0.5
	done
}
# daemon NAME ADDRESS ROLES writes the configuration of a daemon with two targets. The tables for its network come from the standard input.
daemon() {
	mkdir -p "$dir/$1"/{a,b}
	cat >"$dir/$1.toml"
	cat >>"$dir/$1.toml" <<-END
		[cluster]
		key_file = "$dir/key"
		meta = ["10.0.1.1:7440"]
		[node]
		roles = [$3]
		failure_domain = "$1"
		listen = "$2:7440"
		advertise = "$2:7440"
		socket = "$dir/$1/sock"
		state_dir = "$dir/$1/state"
		[meta]
		dir = "$dir/$1/meta"
		[[storage.target]]
		dir = "$dir/$1/a"
		capacity = "256MiB"
		[[storage.target]]
		dir = "$dir/$1/b"
		capacity = "256MiB"
		[http]
		listen = "$2:7441"
	END
}
transport() { printf '[transport]\nmode = "%s"\nstreams = 1\narena = "64MiB"\nwindow = "16MiB"\n' "$1"; }
own() { [ $kernel = rdma ] || printf 'devices = ["%s"]\n' "$1"; } # a process needs an address of its own for RoCE over UDP

{ transport $kernel; own 10.0.1.1; } | daemon kernel 10.0.1.1 '"meta", "storage"'
{
	transport dpdk
	printf '[dpdk]\ndevices = ["net_af_packet0,iface=soft1"]\naddress = ["10.0.1.3/24"]\nmemory = "32MiB"\nno_huge = true\n'
} | daemon port 10.0.1.2 '"storage"'
ip addr add 10.0.1.4/24 dev soft0
{
	printf 'meta = ["10.0.1.1:7440"]\nkey_file = "%s"\n' "$dir/key"
	transport $kernel
	own 10.0.1.4
} >"$dir/client.toml"
sed 's/^mode = .*/mode = "tcp"/; /^devices/d' "$dir/client.toml" >"$dir/tcp.toml" # commands that only show state need no device
export RFS_CONFIG=$dir/tcp.toml

# start NAME COMMAND... runs a daemon that seems to be on a host of its own, because processes of one host meet on a Unix socket.
start() {
	echo "$1" >"$dir/$1/boot_id"
	"${@:2}" unshare --mount --propagation private sh -c 'mount --bind "$0/boot_id" /proc/sys/kernel/random/boot_id && exec "$1" run --config "$0.toml"' \
		"$dir/$1" "$bin/rfsd" 2>"$dir/$1.log" &
}
start kernel env
start port $there
until_ok "$bin/rfsd" cluster init --config "$dir/kernel.toml"
all_up() { [ "$("$bin/rfs" target ls | grep -cw up)" = 4 ]; }
until_ok all_up
"$bin/rfs" pool create default ec:3+1 --slots 8

# moved ADDRESS read|written: the bytes that a daemon has moved over RDMA, from clients or to them
moved() {
	exec 3<>"/dev/tcp/$1/7441"
	printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3
	awk -v d="\"$2\"" '/^rfs_rdma_bytes_total/ && index($0, d) {n += $NF} END {printf "%d\n", n}' <&3
}
mount_it() { "$bin/rfs" mount --config "$dir/client.toml" --background -o "log=$dir/client.log" "$dir/mnt"; }
# carried DIRECTION BYTES COMMAND... runs COMMAND, and checks that each daemon moved so much payload of it.
carried() {
	local kernel_before port_before
	kernel_before=$(moved 10.0.1.1 "$1") port_before=$(moved 10.0.1.2 "$1")
	"${@:3}"
	[ $(($(moved 10.0.1.1 "$1") - kernel_before)) -ge "$2" ] && [ $(($(moved 10.0.1.2 "$1") - port_before)) -ge "$2" ]
}
write() { dd if="$dir/file" of="$dir/mnt/file" bs=1M conv=fsync status=none; }
ended() { ! pgrep -f "[r]fs mount .*$dir/mnt"; }
read_back() { # from the targets: a new mount has no cache
	"$bin/rfs" umount "$dir/mnt"
	until_ok ended # the old mount says goodbye to the daemons, and has the port of its address meanwhile
	mount_it
	cmp "$dir/file" "$dir/mnt/file"
}
head -c 6M /dev/urandom >"$dir/file"
if command -v tshark >/dev/null; then
	# Of the packets in the middle of a message (opcodes 7 and 14) one in 16 will do: an emulated guest decodes a hundred in a second.
	dumpcap -q -i soft0 -f 'host 10.0.1.3 and udp port 4791 and (udp[8] != 7 and udp[8] != 14 or udp[19] & 15 = 0)' -w "$dir/packets" 2>"$dir/dumpcap.log" &
	capture=$!
	until_ok test -s "$dir/packets"
fi
mount_it
until_ok carried read 4000000 write
say "written over RDMA to both"
until_ok carried written 2000000 read_back
say "read over RDMA from both"
[ -n "${capture:-}" ] || { say "no tshark here: the packets are not decoded"; exit; }
kill -INT "$capture"
wait "$capture"
tshark -r "$dir/packets" -T fields -e infiniband.bth.opcode -e _ws.malformed 2>/dev/null |
	awk -F '\t' '$1 == "" || $2 != "" {bad++} {n[$1]++} END {for (op in n) printf "opcode %s: %d packets\n", op, n[op]; print bad + 0, "malformed"; exit NR < 500 || bad > 0}'
