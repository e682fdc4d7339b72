#!/usr/bin/env bash
# Runs a cluster of 11 "machines" on this one, so that you can break it: 3 metadata replicas, 7 storage daemons
# with a target each, and a client with a mount. Each is a process in a network namespace of its own.
#
#	meta1 meta2 meta3   store1 ... store7   client        10.77.0.11-13, .21-27, .31
#	    \____\____\________\_________\________/
#	                     br0                              also in a namespace: the host's network does not change
set -euo pipefail

usage() {
	cat <<-END
		usage: scripts/cluster.sh COMMAND

		  up                  start the cluster with a pool ec:4+2, and mount it on \$RFS_CLUSTER/mnt
		  status              show the state of all processes, and \`rfs status\`
		  exec NODE COMMAND   run a command on a node's network, e.g.: exec client rfs target ls
		  kill NODE [SIGNAL]  send a signal to a node's process (default KILL; STOP and CONT pause and resume it)
		  start NODE          start a node's process again
		  cut NODE            unplug a node's network cable
		  heal NODE           plug the cable in again
		  renew [FLAG...]     replace the cluster by an empty one; the flags are those of \`rfsd cluster init\`
		  down                end all processes and remove the cluster

		The nodes are meta1-3, store1-7 and client. All files are in \$RFS_CLUSTER (/tmp/rfs-cluster); log/NODE is the
		log of a node. The programs come from \$RFS_BIN (bin, built by \`make\`). The script needs root and /dev/fuse.
	END
}

dir=${RFS_CLUSTER:-/tmp/rfs-cluster}
bin=${RFS_BIN:-$(cd "$(dirname "$0")/.." && pwd)/bin}
nodes=(meta1 meta2 meta3 store1 store2 store3 store4 store5 store6 store7 client)
export RFS_CONFIG=$dir/client.toml PATH=$bin:$PATH

die() {
	echo "cluster: $*" >&2
	exit 1
}

# address NODE
address() {
	case $1 in
	meta[1-3]) echo "10.77.0.1${1#meta}" ;;
	store[1-7]) echo "10.77.0.2${1#store}" ;;
	client) echo 10.77.0.31 ;;
	*) die "no node $1: there are ${nodes[*]}" ;;
	esac
}

# on NODE COMMAND... replaces the shell with a command in the node's network.
on() { exec nsenter --net="$dir/net/$1" -- "${@:2}"; }

# until_ok SECONDS COMMAND... repeats the command until it succeeds.
until_ok() {
	local end=$((SECONDS + $1))
	until ("${@:2}") >"$dir/log/last" 2>&1; do
		[ $SECONDS -lt $end ] || die "timeout after $1 s: ${*:2}: $(cat "$dir/log/last")"
		sleep 0.1
	done
}

namespace() {
	touch "$dir/net/$1"
	unshare --net="$dir/net/$1" ip link set lo up
}

# plug NODE connects the node to the switch.
plug() {
	namespace "$1"
	(on switch ip link add "$1" type veth peer name eth0 netns "$dir/net/$1")
	(on switch ip link set "$1" master br0 up)
	(on "$1" ip address add "$(address "$1")/24" dev eth0)
	(on "$1" ip link set eth0 up)
}

configure() {
	local node=$1 role=storage
	[[ $node != meta* ]] || role=meta
	cat <<-END
		[cluster]
		key_file = "$dir/key"
		meta = ["10.77.0.11:7440", "10.77.0.12:7440", "10.77.0.13:7440"]
		[node]
		roles = ["$role"]
		failure_domain = "$node"
		listen = "$(address "$node"):7440"
		advertise = "$(address "$node"):7440"
		socket = "$dir/$node/sock"
		state_dir = "$dir/$node/state"
		[transport]
		arena = "64MiB"
		window = "16MiB"
		[http]
		listen = "$(address "$node"):7441"
	END
	if [ $role = meta ]; then
		printf '[meta]\ndir = "%s"\ntarget_lease = "%s"\nsession_lease = "%s"\n' "$dir/$node/meta" "${TARGET_LEASE:-6s}" "${SESSION_LEASE:-30s}"
	else
		printf '[[storage.target]]\ndir = "%s"\ncapacity = "%s"\n' "$dir/$node/target" "${CAPACITY:-4GiB}"
	fi
}

start() {
	address "$1" >/dev/null
	! running "$1" || die "$1 runs already"
	case $1 in
	client) (on client rfs mount "$dir/mnt") >>"$dir/log/client" 2>&1 & ;;
	*) (on "$1" rfsd run --config "$dir/$1/rfsd.toml") >>"$dir/log/$1" 2>&1 & ;;
	esac
	echo $! >"$dir/pid/$1"
	[ "$1" != client ] || until_ok 60 mountpoint -q "$dir/mnt"
}

# state NODE prints the state of its process, or "ended".
state() {
	local pid
	pid=$(cat "$dir/pid/$1" 2>/dev/null) && sed -n 's/^State:.*(\(.*\))/\1/p' "/proc/$pid/status" 2>/dev/null || echo ended
}

# running NODE succeeds until the last thread of its process has ended. The first one is a zombie sooner, while the others still hold the port and the locks.
running() {
	[[ $(state "$1") != @(ended|zombie) ]] || grep -qsP '^Threads:\t(?![01]$)' "/proc/$(cat "$dir/pid/$1" 2>/dev/null || echo none)/status"
}

seven_up() { [ "$(on client rfs target ls | grep -cw up)" = 7 ]; }

up() {
	[ "$(id -u)" = 0 ] || die "namespaces and mounts need root"
	[ -x "$bin/rfsd" ] || die "no $bin/rfsd: run make first"
	[ ! -e "$dir/pid" ] || die "a cluster exists in $dir: remove it with scripts/cluster.sh down"
	mkdir -p "$dir"/{net,log,pid,mnt}
	namespace switch
	(on switch ip link add br0 type bridge)
	(on switch ip link set br0 up)
	rfsd cluster key "$dir/key" >/dev/null
	printf 'meta = ["10.77.0.11:7440", "10.77.0.12:7440", "10.77.0.13:7440"]\nkey_file = "%s/key"\n' "$dir" >"$RFS_CONFIG"
	for node in "${nodes[@]}"; do
		plug "$node"
	done
	create
}

# create [FLAG...] starts the daemons on empty disks, makes a cluster of them, and mounts it.
create() {
	for node in "${nodes[@]}"; do
		[ "$node" != client ] || continue
		mkdir -p "$dir/$node/target"
		configure "$node" >"$dir/$node/rfsd.toml"
		start "$node"
	done
	until_ok 60 on meta1 rfsd cluster init --config "$dir/meta1/rfsd.toml" "$@"
	until_ok 60 seven_up
	(on client rfs pool create default ec:4+2)
	start client
	echo "mounted on $dir/mnt; to end the cluster: RFS_CLUSTER=$dir scripts/cluster.sh down"
}

renew() {
	[ -e "$dir/pid" ] || die "no cluster exists in $dir: start one with scripts/cluster.sh up"
	[ -z "${GOCOVERDIR:-}" ] || stop_gently
	umount -l "$dir/mnt" 2>/dev/null || true
	for node in "${nodes[@]}"; do
		! running "$node" || signal "$node"
	done
	rm -rf --one-file-system "${dir:?}"/{meta,store}?
	create "$@"
}

status() {
	for node in "${nodes[@]}"; do
		printf '%-8s %-12s %s\n' "$node" "$(address "$node")" "$(state "$node")"
	done
	on client rfs status
}

# signal NODE [SIGNAL] sends the signal. After a signal that ends the process it waits for the end.
signal() {
	running "$1" || die "$1 does not run"
	kill -"${2:-KILL}" "$(cat "$dir/pid/$1")"
	[[ ${2:-KILL} == @(STOP|CONT) ]] || while running "$1"; do sleep 0.02; done
}

# stop_gently gives each process 10 seconds to exit, the client first.
stop_gently() {
	local node pid
	for node in client "${nodes[@]}"; do
		running "$node" || continue
		pid=$(cat "$dir/pid/$node")
		kill -TERM "$pid" && timeout 10 tail --pid "$pid" -s 0.1 -f /dev/null || true
	done
}

down() {
	[ -z "${GOCOVERDIR:-}" ] || stop_gently # a killed program writes no coverage counters
	umount -l "$dir/mnt" 2>/dev/null || true
	for node in "${nodes[@]}"; do
		! running "$node" || kill -KILL "$(cat "$dir/pid/$node")" || true
	done
	for net in "$dir"/net/*; do
		umount "$net" 2>/dev/null || true
	done
	rm -rf --one-file-system "${dir:?}"/{net,log,pid,mnt,key,client.toml} "${dir:?}"/{meta,store}?
	rmdir "$dir" 2>/dev/null || true
}

command=${1:---help}
shift || true
case $command in
up | status | down) $command ;;
renew) renew "$@" ;;
start) start "${1:?which node?}" ;;
exec) on "$@" ;;
kill) signal "${1:?which node?}" "${2:-KILL}" ;;
cut) on switch ip link set "${1:?which node?}" nomaster ;;
heal) on switch ip link set "${1:?which node?}" master br0 ;;
-h | --help | help) usage ;;
*)
	usage >&2
	exit 2
	;;
esac
