#!/usr/bin/env bash
# usage: scripts/ior.sh [ROUNDS [bench | preload [RANKS] | calls]]
# Runs the phases of rfs-bench cluster in turns with IOR and mdtest, on four mounts of `rfs dev` with one rank each, and prints the medians
# of the rounds (default 7) in Markdown. It needs root, jq, Open MPI, and ior, mdtest, rfs and rfs-bench in PATH.
# With `preload` it runs IOR without and with the preload library instead, with 1 to 4 ranks (default 4).
# With `calls` one process of fio takes the place of IOR, and the figures are calls a second. That needs neither IOR nor MPI.
set -euo pipefail
dir=$(mktemp -d /dev/shm/rfs-ior.XXXXXX)
rfs dev --dir "$dir/cluster" >"$dir/log" 2>&1 </dev/null &
trap 'umount "$dir"/m[0-3]; kill $!; wait; rm -rf --one-file-system "$dir"' EXIT
until grep -q RFS_CONFIG= "$dir/log"; do kill -0 $! && sleep 0.1; done
export RFS_CONFIG=$dir/cluster/client.toml
for m in m{0..3}; do mkdir "$dir/$m" && rfs mount --background "$dir/$m" >>"$dir/log" 2>&1; done

# mpi COMMAND... runs a rank in each mount. A rank that waits at a barrier leaves its processor to the mounts.
mpi() {
	# shellcheck disable=SC2016 # the rank's shell expands it
	mpirun --allow-run-as-root --oversubscribe --bind-to none --mca mpi_yield_when_idle 1 --mca btl self,vader --mca oob_tcp_if_include lo -np "$ranks" \
		sh -c 'cd "$0/m$OMPI_COMM_WORLD_RANK" && exec "$@"' "$dir" "$@"
}
# These print lines of a phase, a tool and a rate in MiB/s or 1/s.
run_ior() { mpi "${prefix[@]}" ior -w -r -e -C -Q 1 -o ./data "${@:2}" | awk -v p="$1" '/^(write|read) .*POSIX/ { print p "-" $1, "peer", $4 }'; }
run_mdtest() {
	mpi mdtest -F -N 1 -d ./tree "${@:2}" | awk -v p="$1" 'BEGIN { n["creation"] = "write"; n["stat"] = "stat"; n["read"] = "read"; n["removal"] = "delete" }
		$1 == "File" && $2 in n { print p "-" n[$2], "peer", $(NF - 1) }'
}
run_own() {
	rfs-bench cluster --nodes 'm[0-3]' --launch 'env NODE={node}' --dir "$dir/{node}" -N1 -D0 -i1 --json --only "$@" 2>/dev/null |
		jq -r '.results[] | "\(.name) own \(if .unit == "B/s" then .rate / 1048576 else .rate end)"'
}

bench() {
	run_ior ior-easy -F -t 1m -b 256m
	run_own ior-easy -b 256m
	run_ior ior-hard -t 47008 -b 47008 -s 2000
	run_own ior-hard -s 2000
	run_mdtest mdtest-easy -u -L -C -T -r -n 8000
	run_own mdtest-easy -n 8000
	run_mdtest mdtest-hard -w 3901 -e 3901 -n 800
	run_own mdtest-hard -n 800
}
preload() {
	for options in "1MiB -F -t 1m -b 256m" "47008 -t 47008 -b 47008 -s 2000"; do
		read -ra words <<<"$options"
		prefix=() && run_ior "${words[@]}"
		prefix=(rfs run --) && run_ior "${words[@]}" | sed 's/ peer / own /'
	done
}
run_fio() {
	"${prefix[@]}" fio --name=f --directory="$dir/m0" --rw="$1" --bs="$2" --size="$3" --fallocate=none --unlink=1 --output-format=json |
		sed -n '/^{/,$p' | jq -r --arg row "$2-$1 $4" '.jobs[0] | "\($row) \(.read.iops + .write.iops)"'
}
calls() {
	for options in "write 256 32m" "write 4k 256m" "rw 256 32m" "read 256 32m" "write 1m 512m" "read 1m 512m"; do
		read -ra words <<<"$options"
		prefix=() && run_fio "${words[@]}" peer
		prefix=(rfs run --) && run_fio "${words[@]}" own
	done
}

prefix=() mode=${2:-bench} ranks=4 columns="IOR, mdtest | rfs-bench"
[ "$mode" = bench ] || ranks=${3:-4} columns="IOR through FUSE | with \`rfs run\`"
[ "$mode" != calls ] || columns=${columns/IOR/fio}
for _ in $(seq "${1:-7}"); do
	case $mode in bench) bench ;; calls) calls ;; *) preload ;; esac
done | jq -Rrn --arg columns "$columns" '
	def median: sort | .[length / 2 | floor];
	"| phase | \($columns) | ratio |", "| --- | --- | --- | --- |",
	([inputs | split(" ")] | group_by(.[0])[] | . as $rows | [("peer", "own") as $tool | $rows | map(select(.[1] == $tool) | .[2] | tonumber) | median] |
		select(min > 0) | "| \($rows[0][0]) | \(.[0] | round) | \(.[1] | round) | \(.[1] / .[0] * 100 | round / 100) |")'
