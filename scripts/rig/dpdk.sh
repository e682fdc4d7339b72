#!/usr/bin/env bash
# usage: unshare --net scripts/rig/dpdk.sh BIN     (as root; BIN holds rfs and rfsd, built with the tag dpdk)
# Tests a small cluster over DPDK, without a device and huge pages: a daemon with three targets and a client, whose ports share memory.
# They seem to run on hosts of their own, because processes of one host meet on a Unix socket. A file is copied in and out, and the
# daemon's metrics must show that it came in over the port. The output has the form of a Go test's.
set -euo pipefail
bin=$1 dir=$(mktemp -d)
end() {
	local rc=$? verdict=PASS
	[ $rc = 0 ] || {
		verdict=FAIL
		"$(dirname "$0")/../../internal/base/testlogs/keep.sh" dpdk "$dir/log" || true
	}
	[ -z "${daemon:-}" ] || kill "$daemon"
	wait
	rm -rf "$dir"
	printf '%s\n' "--- $verdict: TestClusterOverDPDK ($SECONDS.00s)" $verdict
}
trap end EXIT
echo "=== RUN   TestClusterOverDPDK"
exec 2>&1
ip link set lo up

# host NAME COMMAND... runs a command with a boot id of its own.
host() {
	echo "$1" >"$dir/$1.id"
	exec unshare --mount --propagation private sh -c 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"' "$dir/$1.id" "${@:2}"
}
# port ROLE ADDRESS prints the settings of a port.
port() {
	cat <<-END
		[transport]
		mode = "dpdk"
		arena = "64MiB"
		window = "16MiB"
		[dpdk]
		devices = ["net_memif0,role=$1,socket=$dir/memif,socket-abstract=no,bsize=4352,rsize=10"]
		address = ["$2/24"]
		mtu = 4400
		memory = "32MiB"
		no_huge = true
	END
}
try() { # COMMAND... until it works, for a minute
	local end=$((SECONDS + 60))
	until ("$@") >"$dir/last" 2>&1; do
		[ $SECONDS -lt $end ] || { cat "$dir/last"; return 1; }
		sleep 0.2
	done
}

"$bin/rfsd" cluster key "$dir/key" >/dev/null
{
	cat <<-END
		[cluster]
		key_file = "$dir/key"
		meta = ["127.0.0.1:7440"]
		[node]
		roles = ["meta", "storage"]
		failure_domain = "server"
		listen = "127.0.0.1:7440"
		advertise = "127.0.0.1:7440"
		socket = "$dir/sock"
		state_dir = "$dir/state"
		[meta]
		dir = "$dir/meta"
		[http]
		listen = "127.0.0.1:7441"
	END
	for i in 1 2 3; do
		mkdir "$dir/t$i"
		printf '[[storage.target]]\ndir = "%s"\ncapacity = "1GiB"\n' "$dir/t$i"
	done
	port server 10.0.0.2
} >"$dir/rfsd.toml"
{
	printf 'meta = ["127.0.0.1:7440"]\nkey_file = "%s"\n' "$dir/key"
	port client 10.0.0.1
} >"$dir/client.toml"
export RFS_CONFIG=$dir/client.toml
host server "$bin/rfsd" run --config "$dir/rfsd.toml" 2>"$dir/log" &
daemon=$!
try "$bin/rfsd" cluster init --config "$dir/rfsd.toml"
three_up() { [ "$("$bin/rfs" target ls | grep -cw up)" = 3 ]; }
try three_up
"$bin/rfs" pool create default replica:3 --slots 4

moved() { # prints the bytes that the daemon has read over RDMA
	exec 3<>/dev/tcp/127.0.0.1/7441
	printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3
	awk '/^rfs_rdma_bytes_total/ && /"read"/ {n += $NF} END {printf "%d\n", n}' <&3
}
# The first bytes of a copy go over TCP, until the client's link is up. That takes a quarter of a second, and the copy several times as long.
copied_over_port() {
	touch "$dir/file" # else it is not copied again
	(host client "$bin/rfs" put "$dir/file" /file) && [ "$(moved)" -gt 5000000 ]
}
head -c 160M /dev/urandom >"$dir/file"
try copied_over_port
(host client "$bin/rfs" get /file "$dir/copy")
cmp "$dir/file" "$dir/copy"
echo "over DPDK: $(moved) bytes in"
