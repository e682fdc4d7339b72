#!/bin/bash
# Runs a command on a new file system on a loop device, whose counters show the I/O of no other program.
#
#   scripts/on-loop.sh xfs|ext4 SIZE COMMAND...     the mount point becomes the command's last argument
#   scripts/on-loop.sh xfs 20G rfs-bench disk
#
# It needs root. The image is a sparse file in $TMPDIR (default /var/tmp), and bypasses the page cache.
set -eu
case ${1-}:${3:+command} in
xfs:command) mkfs=(mkfs.xfs -q) ;;
ext4:command) mkfs=(mkfs.ext4 -q -E 'lazy_itable_init=0,lazy_journal_init=0') ;;
*) sed -n '2,7s/^# \?//p' "$0" >&2; exit 2 ;;
esac
dir=$(mktemp -d "${TMPDIR:-/var/tmp}/rfs-loop.XXXXXX") device=
finish() {
	set +e
	mountpoint -q "$dir/mnt" && umount -l "$dir/mnt"
	[ -z "$device" ] || losetup -d "$device"
	rm -rf --one-file-system "$dir"
}
trap finish EXIT
trap 'exit 130' INT TERM
truncate -s "$2" "$dir/image"
mkdir "$dir/mnt"
device=$(losetup --find --show --direct-io=on "$dir/image")
"${mkfs[@]}" "$device"
mount "$device" "$dir/mnt"
"${@:3}" "$dir/mnt"
