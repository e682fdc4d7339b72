#!/usr/bin/env bash
# usage: scripts/rig/test.sh [PACKAGE...]
# Runs the tests of packages on an RDMA device. It builds the test binaries here and runs all of them in
# one boot of the rig. It prints the device, the number of packets that went over it, and the test counts.
# The default packages are those of RDMA; except on the host scripts/rig/cluster.sh and interop.sh run, too.
# RIG_RUN is a pattern for tests, like -run of `go test`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
rig=scripts/rig/rig
if [ "${1:-}" = --in-rig ]; then
	dir=$2 run=${RIG_RUN:-}
	devices() {
		[ "$RFS_RIG" != roce ] || { echo udp; return; }
		for d in /sys/class/infiniband/*; do echo "${d##*/}"; done
	}
	# rxe devices have the first counter, other devices the second
	packets() {
		[ "$RFS_RIG" != roce ] || { awk '$1 == "Udp:" {n = $5} END {print n}' /proc/net/snmp; return; }
		cat /sys/class/infiniband/*/ports/*/{hw_counters/sent_pkts,counters/port_xmit_packets} 2>/dev/null |
			awk '{n += $1} END {print n + 0}' || true
	}
	echo "rig: $RFS_RIG, $(uname -r): $(devices | xargs)" >&2
	before=$(packets) rc=0
	while read -r pkg folder; do
		(cd "$folder" && "$dir/test2json" -t -p "$pkg" "$dir/${pkg//\//_}.test" -test.v=test2json -test.timeout=15m -test.short \
			${run:+"-test.run=$run"}) || rc=1
	done <"$dir/packages"
	after=$(packets)
	echo "rig: $((after - before)) packets sent by $(devices | xargs)" >&2
	# The tests of verbs send thousands of packets. Fewer mean that another transport carried the payload.
	if [ -z "$run" ] && [ $((after - before)) -lt 1000 ]; then
		echo "rig: the payload did not go over RDMA" >&2
		rc=1
	fi
	# The tests of a cluster and of RoCE in software add and remove devices, so they do not run on the host.
	if [ -e "$dir/rfsd" ] && [ "$RFS_RIG" != host ] && [[ TestCluster =~ $run ]]; then
		"$dir/test2json" -t -p rfs/scripts/rig scripts/rig/cluster.sh "$dir" || rc=1
		"$dir/test2json" -t -p rfs/scripts/rig scripts/rig/interop.sh "$dir" || rc=1
	fi
	exit $rc
fi
dir=$(mktemp -d "${TMPDIR:-/tmp}/rfs-rig-test.XXXXXX")
trap 'rm -rf "$dir"' EXIT
if [ $# = 0 ]; then
	set -- ./cgo/ibverbs ./verbs ./rdma
	go build -tags rdma,dpdk -o "$dir/" ./cmd/rfs ./cmd/rfsd ./cmd/rfs-bench ./scripts/rig/lend
	make -s -C librfs OUT="$dir"
fi
go build -o "$dir/test2json" cmd/test2json
go list -tags rdma -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}} {{.Dir}}{{end}}' "$@" >"$dir/packages"
while read -r pkg folder; do go test -vet=off -tags rdma -c -o "$dir/${pkg//\//_}.test" "$folder"; done <"$dir/packages"
go build -o "$dir/testsum" ./scripts/testsum
logs=${XDG_CACHE_HOME:-$HOME/.cache}/rfs/logs # those of failed tests outlive the guest
mkdir -p "$logs"
RFS_RDMA_REQUIRE=1 "$rig" -w "$logs" bash "$PWD/scripts/rig/test.sh" --in-rig "$dir" | "$dir/testsum"
