#!/usr/bin/env bash
# usage: scripts/groups.sh [GROUPS [MOUNTS [FILES]]]
# Counts how evenly real mounts load the metadata groups of `rfs dev` (default: 8 groups, 64 mounts, 500 files each).
# Each mount unpacks an archive: in a job of its own, and then in its own directory of one spread job.
# It prints rows for docs/internals/performance-metadata.md, and needs root and rfs in PATH.
set -euo pipefail
groups=${1:-8} mounts=${2:-64} files=${3:-500}
dir=$(mktemp -d)
export RFS_CONFIG=$dir/data/client.toml

unmount_all() { for m in "$dir"/mnt/*; do ! mountpoint -q "$m" || rfs umount "$m" >/dev/null || umount -l "$m"; done; }
cleanup() {
	unmount_all
	kill -INT "$dev" && wait "$dev"
	rm -rf --one-file-system "$dir"
}
rfs dev --dir "$dir/data" --groups "$groups" >"$dir/log" 2>&1 </dev/null &
dev=$!
trap cleanup EXIT
until url=$(grep -o 'http://[0-9.:]*' "$dir/log"); do
	kill -0 $dev || { cat "$dir/log"; exit 1; }
	sleep 0.2
done

mkdir "$dir/tree"
for i in $(seq "$files"); do echo "$i" >"$dir/tree/$i"; done
tar -C "$dir" -cf "$dir/tree.tar" tree

# counts prints the log entries and the inodes of each group.
counts() {
	curl -sS "$url/metrics" | awk '
		{ group = match($1, /group="[0-9]+"/) ? substr($1, RSTART + 7, RLENGTH - 8) : 0 }
		/^rfs_(raft|group)_applied_index/ && $2 > entries[group] { entries[group] = $2 }
		/^rfs_(meta|group)_inodes/ && $2 > inodes[group] { inodes[group] = $2 }
		END { for (g in entries) printf "%d %d %d\n", g, entries[g], inodes[g] }'
}

# work N JOB mounts a job's space, and starts the work there. So later jobs are placed under load.
work() {
	mkdir -p "$dir/mnt/$1"
	rfs mount --job "$2" --background -o "log=$dir/mount.log" "$dir/mnt/$1"
	{ mkdir "$dir/mnt/$1/rank$1" && tar -C "$dir/mnt/$1/rank$1" -xf "$dir/tree.tar"; } &
	workers+=($!)
}

own_jobs() {
	for i in $(seq "$mounts"); do
		rfs job create "$i" --owner "$((1000 + i)):1000" --files 1M >/dev/null
		work "$i" "$i"
	done
}

spread_job() {
	rfs job create all --owner 1000:1000 --files 1M --spread >/dev/null
	for i in $(seq "$mounts"); do work "$i" all; done
}

# row NAME LOAD prints the largest increase of both counts, as a multiple of their mean.
row() {
	local before workers=()
	before=$(counts)
	$2
	for w in "${workers[@]}"; do wait "$w"; done
	unmount_all
	awk -v name="$1" -v n="$groups" '
		NR == FNR { entries[$1] = $2; inodes[$1] = $3; next }
		{ e = $2 - entries[$1]; i = $3 - inodes[$1]; sum_e += e; sum_i += i; if (e > most_e) most_e = e; if (i > most_i) most_i = i }
		END { printf "| %s | %d | %d | %.2f/N | %.2f/N |\n", name, sum_i, sum_e, most_e * n / sum_e, most_i * n / sum_i }' <(echo "$before") <(counts)
}

row "$mounts jobs" own_jobs
row "a spread job" spread_job
