#!/usr/bin/env bash
# usage: scripts/site/test.sh [healthy|faults]
# Runs rfs-bench cluster on the 8 nodes of scripts/site/site.sh, by ssh and by srun. Ten runs on the healthy site name nothing.
# Then a slow disk, a slow link and a mount without RDMA are each named. A run that ends early leaves nothing.
# The verdicts compare times, so the machine must have no other load.
set -euo pipefail
[ -n "${SITE:-}" ] || MODE=roce exec "$(dirname "$0")/site.sh" "$0" "$@"

fail() {
	echo "site: FAILED: $*" >&2
	tail -n 20 "$SITE/err" >&2
	"$(dirname "$0")/../../internal/base/testlogs/keep.sh" site "$SITE"/log/* "$SITE"/{out,err} >&2
	exit 1
}
bench=(rfs-bench cluster --nodes 'c[1-8]' --dir /mnt -N2 -b16m -s50 -n50 -D2)
named() { jq -r '[.verdict[] | select(.part) | .kind + " " + .part] | sort | join(", ")' "$SITE/out"; }
nothing_left() {
	for _ in $(seq 300); do
		pgrep -f cluster-worker >/dev/null || break
		sleep 0.1
	done
	! pgrep -af cluster-worker || fail "$1 leaves workers"
	[ -z "$(on c1 ls /mnt)" ] || fail "$1 leaves files"
}
# measure WANT COMMAND...: the verdict of the command names these parts.
measure() {
	"${@:2}" --json >"$SITE/out" 2>"$SITE/err" || fail "exit code $?: ${*:2}"
	[ "$(named)" = "$1" ] || fail "want \"$1\", and the verdict names \"$(named)\": $(grep '"text"' "$SITE/out")"
	! grep -q '"failures"' "$SITE/out" || fail "a layer has failed"
	nothing_left "a run"
}

if [ "${1:-}" != faults ]; then
	echo "site: all phases by ssh, and by srun"
	measure "" "${bench[@]}" -R -i1
	measure "" salloc --quiet -N8 "${bench[@]}" -R -i1
	for run in 3 4 5 6 7 8 9 10; do
		echo "site: healthy run $run"
		measure "" "${bench[@]}" --only memory,disks,network,ior-easy
	done
fi
[ "${1:-}" != healthy ] || exit 0

# end_early WHAT ACTION [PREFIX...] evaluates the action in the middle of a run, with the run's process in $pid.
end_early() {
	echo "site: $1"
	: >"$SITE/err"
	"${@:3}" sh -c 'echo $$ >"$0"; exec "$@"' "$SITE/run.pid" "${bench[@]}" --only mdtest-hard -i100 >"$SITE/out" 2>"$SITE/err" &
	until grep -q ^mdtest-hard-write "$SITE/err"; do
		kill -0 $! || fail "$1: the run has ended by itself"
		sleep 0.1
	done
	pid=$(cat "$SITE/run.pid") eval "$2"
	if wait $! 2>/dev/null && [ "$2" != 'kill -KILL $pid' ]; then fail "$1: exit code 0"; fi # salloc hides a death by a signal
	nothing_left "$1"
}
for prefix in env "salloc --quiet -N8"; do
	read -ra words <<<"$prefix"
	end_early "an interrupted run, $prefix" 'kill -INT $pid' "${words[@]}"
	end_early "a killed run, $prefix" 'kill -KILL $pid' "${words[@]}"
	end_early "a killed worker, $prefix" 'kill -KILL $(pgrep --ns $(cat $SITE/c4/pid) --nslist uts -x rfs-bench)' "${words[@]}"
	grep -q "c4: its worker is gone" "$SITE/err" || fail "the dead worker is not named"
done

echo "site: three faults"
throttle s7 nvme1 20000000
on c3 tc qdisc add dev eth0 root tbf rate 100mbit burst 256k latency 50ms
sed -i 's/"roce"/"tcp"/' "$SITE/c5/client.toml"
remount c5
measure "disk s7/nvme1, link of node c3, node c5" "${bench[@]}" --only disks,network,ior-easy -i1
echo "site: ok"
