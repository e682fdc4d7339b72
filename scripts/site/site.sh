#!/usr/bin/env bash
# usage: scripts/site/site.sh [COMMAND...]
# Runs a command (default: a shell) on the login node of a small site, and removes the site when the command ends. It needs root.
#
#	s1 ... s8    10.79.0.11-18   servers with three disks each; s1 to s3 also have the metadata
#	c1 ... c8    10.79.0.21-28   compute nodes with a mount on /mnt, sshd and slurmd
#	login        10.79.0.1       the switch, and slurmctld
#
# Each is a set of namespaces, so the host's network and mounts do not change. The disks are loop devices in memory. The command finds:
#
#	$SITE                     the files of the site: NODE/rfsd.toml, NODE/client.toml, log/
#	on NODE COMMAND...        runs a command on a node, as `ssh c1` and `srun` do
#	remount NODE              mounts again, after a change of its client.toml or the death of its mount
#	throttle NODE DISK BYTES  limits a disk to so many bytes a second; 0 lifts the limit
#
# MODE is the transport.mode of all nodes (default tcp), DISK the size of a disk (default 400M), and RFS_BIN has the programs (default bin).
set -euo pipefail
[ "$(id -u)" = 0 ] || { echo "site: namespaces and loop devices need root" >&2; exit 1; }

if [ -z "${SITE:-}" ]; then
	SITE=$(mktemp -d /var/tmp/rfs-site.XXXXXX)
	CGROUP=/sys/fs/cgroup/blkio/${SITE##*/} # of the servers, for throttle
	[ -d /sys/fs/cgroup/blkio ] || CGROUP=/sys/fs/cgroup/${SITE##*/}
	mkdir "$CGROUP"
	trap 'rmdir "$CGROUP" "$SITE"' EXIT
	trap : INT TERM # the site ends first
	export SITE CGROUP PATH=${RFS_BIN:-$(cd "$(dirname "$0")/../.." && pwd)/bin}:$PATH:/usr/sbin
	unshare --pid --fork --kill-child --mount-proc --net --uts bash "$0" "$@"
	exit
fi

servers=(s1 s2 s3 s4 s5 s6 s7 s8) nodes=(c1 c2 c3 c4 c5 c6 c7 c8)
meta='["10.79.0.11:7440", "10.79.0.12:7440", "10.79.0.13:7440"]'
export SLURM_CONF=$SITE/slurm.conf
unset RFS_CONFIG

on() { nsenter --target "$(cat "$SITE/$1/pid")" --net --uts --mount --wd="$PWD" -- "${@:2}"; }
remount() { on "$1" sh -c 'umount -l /mnt 2>/dev/null; rfs mount --background /mnt' >>"$SITE/log/$1" 2>&1; }
throttle() {
	local device
	device=$(findmnt --noheadings --raw --output MAJ:MIN "$SITE/$1/$2")
	if [ -e "$CGROUP/io.max" ]; then
		echo "$device rbps=${3/#0/max} wbps=${3/#0/max}" >"$CGROUP/io.max"
	else
		echo "$device $3" | tee "$CGROUP"/blkio.throttle.{read,write}_bps_device >/dev/null
	fi
}
export -f on remount throttle

# eventually COMMAND... repeats the command until it succeeds.
eventually() {
	local end=$((SECONDS + 120))
	until "$@" >"$SITE/log/last" 2>&1; do
		[ $SECONDS -lt $end ] || { echo "site: waited 2 minutes for $*: $(tail "$SITE"/log/*)" >&2; exit 1; }
		sleep 0.1
	done
}

address() { if [[ $1 = s* ]]; then echo "10.79.0.1${1#s}"; else echo "10.79.0.2${1#c}"; fi; }

boot() {
	mkdir -p "$SITE/$1"
	unshare --net --uts --mount sh -c 'echo $$ >"$0" && exec sleep infinity' "$SITE/$1/pid" &
	eventually test -s "$SITE/$1/pid"
	ip link add "$1" type veth peer name eth0 netns "$(cat "$SITE/$1/pid")"
	ip link set "$1" master br0 mtu 9000 up
	on "$1" sh -ec "hostname $1; ip link set lo up; ip address add $(address "$1")/24 dev eth0; ip link set eth0 mtu 9000 up; mount --bind $SITE/$1 /etc/rfs"
	printf 'meta = %s\nkey_file = "%s"\n[transport]\nmode = "%s"\n' "$meta" "$SITE/key" "${MODE:-tcp}" >"$SITE/$1/client.toml"
}

server() {
	local roles='"storage"' disk
	[[ $1 != s[123] ]] || roles+=', "meta"'
	mkdir "$SITE/$1"
	cat >"$SITE/$1/rfsd.toml" <<-END
		[cluster]
		key_file = "$SITE/key"
		meta = $meta
		[node]
		roles = [$roles]
		failure_domain = "$1"
		advertise = "$1:7440"
		socket = "$SITE/$1/sock"
		state_dir = "$SITE/$1/state"
		cache = "32MiB"
		[transport]
		mode = "${MODE:-tcp}"
		arena = "128MiB"
		[http]
		listen = "$(address "$1"):7441"
	END
	[[ $1 != s[123] ]] || printf '[meta]\ndir = "%s"\n' "$SITE/$1/meta" >>"$SITE/$1/rfsd.toml"
	for disk in nvme0 nvme1 nvme2; do
		truncate --size "${DISK:-400M}" "$SITE/$1/$disk.img"
		mkfs.ext4 -q -m 0 -O ^has_journal "$SITE/$1/$disk.img"
		mount --mkdir -o loop "$SITE/$1/$disk.img" "$SITE/$1/$disk"
		rmdir "$SITE/$1/$disk/lost+found"
		printf '[[storage.target]]\ndir = "%s"\n' "$SITE/$1/$disk" >>"$SITE/$1/rfsd.toml"
	done
	boot "$1"
	# Linux shares the processors out by session (autogroup). In one session, the eight servers together would get as
	# much as one busy node, and miss their heartbeats.
	(echo $BASHPID >"$CGROUP/cgroup.procs" && on "$1" setsid rfsd run --config "$SITE/$1/rfsd.toml") >"$SITE/log/$1" 2>&1 </dev/null &
}

start_ssh() {
	mkdir /run/sshd "$SITE/ssh"
	ssh-keygen -q -t ed25519 -N '' -f "$SITE/ssh/key"
	printf 'IdentityFile %s\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel error\n' "$SITE/ssh/key" >"$SITE/ssh/config"
	mount --bind "$SITE/ssh/config" /etc/ssh/ssh_config
	for n in "${nodes[@]}"; do
		on "$n" "$(command -v sshd)" -f /dev/null -h "$SITE/ssh/key" -o "AuthorizedKeysFile $SITE/ssh/key.pub" -o "StrictModes no" -o "PidFile none"
	done
}

start_slurm() {
	mkdir -m 755 "$SITE/slurm"
	head -c 1024 /dev/urandom >"$SITE/slurm/key"
	munged --force --socket="$SITE/slurm/munge" --key-file="$SITE/slurm/key" --pid-file="$SITE/slurm/munged.pid" --log-file="$SITE/log/munged" --seed-file="$SITE/slurm/seed" 2>/dev/null
	cat >"$SLURM_CONF" <<-END
		ClusterName=site
		SlurmctldHost=login
		AuthInfo=socket=$SITE/slurm/munge
		SlurmUser=root
		StateSaveLocation=$SITE/slurm
		SlurmdSpoolDir=$SITE/slurm/%n
		SlurmctldPidFile=$SITE/slurm/ctld.pid
		SlurmdPidFile=$SITE/slurm/%n.pid
		SlurmctldLogFile=$SITE/log/slurmctld
		SlurmdLogFile=$SITE/log/slurmd.%n
		ProctrackType=proctrack/linuxproc
		TaskPlugin=task/none
		SlurmdParameters=config_overrides
		MpiDefault=none
		ReturnToService=2
		NodeName=c[1-8] CPUs=16
		PartitionName=all Nodes=ALL Default=YES
	END
	slurmctld
	for n in "${nodes[@]}"; do on "$n" slurmd; done
	eventually bash -c '[ "$(sinfo -h -o %D -t idle)" = 8 ]'
}

mount -t tmpfs -o mode=755,size=100% site "$SITE"
mount -t tmpfs run /run
mkdir "$SITE"/{log,etc,etc/rfs}
mount -t overlay -o "ro,lowerdir=$SITE/etc:/etc" etc /etc # /etc/rfs may not exist
hostname login
ip link set lo up
ip link add br0 mtu 9000 up type bridge
ip address add 10.79.0.1/24 dev br0
{
	printf '127.0.0.1 localhost\n10.79.0.1 login\n'
	for n in "${servers[@]}" "${nodes[@]}"; do echo "$(address "$n") $n"; done
} >"$SITE/hosts"
mount --bind "$SITE/hosts" /etc/hosts
rfsd cluster key "$SITE/key" >/dev/null
for n in "${servers[@]}"; do server "$n"; done
eventually on s1 rfsd cluster init --config "$SITE/s1/rfsd.toml"
printf 'meta = %s\nkey_file = "%s"\n' "$meta" "$SITE/key" >"$SITE/client.toml"
mount --bind "$SITE" /etc/rfs
eventually bash -c '[ "$(rfs target ls | grep -cw up)" = 24 ]'
rfs pool create default ec:4+2 >/dev/null
for n in "${nodes[@]}"; do
	boot "$n"
	remount "$n"
done
! command -v sshd >/dev/null || start_ssh
! command -v slurmd >/dev/null || start_slurm
"${@:-bash}"
