#!/usr/bin/env bash
# usage: scripts/test.sh plain|race|race-long|cover [PACKAGE...]
# Runs the Go tests of both modules, the quick ones first, or those of some packages. `make test` and `make cover` call
# it, and pass the settings of `make` in CGO_ENABLED and GOFLAGS, so that no package is compiled twice.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

# These packages start clusters or real programs. They run after the others, the longest first, so that no core is idle
# at the end.
slow=(rfs/test/internal/cluster rfs/client rfs/mount rfs/cmd/rfs rfs/node rfs/test/internal/twin rfs/bench/command
	rfs/test/internal/sim rfs/raftmeta/internal/dircache rfs/fsck rfs/cmd/rfsd rfs/chunkstore rfs/rfsclient rfs/server
	rfs/raftmeta/replica rfs/transfer)
# These packages have no goroutines, or test C. The race detector would find nothing, and make them ten times slower.
serial=(rfs/raftmeta/state rfs/librfs/test rfs/placement rfs/raftmeta/codec rfs/client/internal/stripebuf
	rfs/erasure rfs/test/internal/archtest)
# These tests count allocations, to which the race detector and the coverage counters would add their own.
counting='^TestBudget$|AllocateNothing|NothingAllocates'
# These long tests count space or requests, or compare what commands leave, on paths that other tests take under the
# race detector. They run with the invariants instead, and under the detector only in `make test-all`.
long_packages=(rfs/cmd/rfs rfs/node rfs/bench/command)
long='^Test(CopiersAgainstRsync|BothSpellingsWorkInEachCommand|ADotIsNotTheRoot|RestoreGivesBackWhatAMistakeTook'
long+='|SharedBytesAreFreedInPart|ShrinkingNeedsNoRoom|RandomWritesLeaveFewExtents|OldGenerationsAreFreed|SweepByCounts)$'

# A test's new mount namespace inherits all mounts, and keeps them alive after their unmount. So each of the slow
# packages runs in a namespace of its own, where it cannot see the mounts of the others.
isolate=env
! unshare --mount true 2>/dev/null || isolate='unshare --mount'

# The path of a Unix socket has at most 107 bytes, of which the directory of a test and a cluster in it take up to 89.
# The TMPDIR of .ci/run has to pass, since that script cleans up only there.
if [ "$(printf %s "${TMPDIR:-}" | wc -c)" -gt 18 ]; then
	echo 'test: TMPDIR is too long for the Unix sockets of the tests, so they use /tmp'
	export TMPDIR=/tmp
fi

flags=()
status=0

# gotest MODULE ARGUMENT... prints the events of `go test`, and notes a failure in status.
gotest() {
	go test -C "$1" -json -vet=off -p "${RFS_TEST_PARALLEL:-3}" -timeout "${RFS_TEST_TIMEOUT:-40m}" \
		"${@:2}" "${flags[@]}" || status=1
}

# test_all_but PACKAGE... tests the other packages, beginning with those that have the least to compile.
test_all_but() {
	local packages
	packages=$(go list -test -f '{{len .Deps}} {{.ImportPath}}' ./... | sort -n | sed -n 's/^[0-9]* \(.*\)\.test$/\1/p' |
		grep -vxFf <(printf '%s\n' "$@")) || exit 1
	# shellcheck disable=SC2086 # one argument for each package
	gotest . $packages
}

plain() {
	[ $# = 0 ] || { gotest . "$@"; return; }
	test_all_but "${slow[@]}"
	make -s build >&2 || exit 1
	flags=(-count 1) # Go's cache of test results does not notice when the programs change
	RFS_TEST_BIN=$PWD/bin gotest . -exec "$isolate" "${slow[@]}"
	gotest s3 ./...
}

race() {
	unset CGO_ENABLED # the detector needs cgo, and the programs that tests build stay static
	# By default the detector maps new shadow memory for each large allocation, which costs more than clearing it.
	export GORACE="atexit_sleep_ms=0 clear_shadow_mmap_threshold=$((32 << 20))"
	flags=(-race)
	[ $# = 0 ] || { gotest . "$@"; return; }
	test_all_but "${slow[@]}" "${serial[@]}"
	gotest . -exec "$isolate" -skip "$long" "${slow[@]}"
	gotest s3 ./...
	flags=()
	CGO_ENABLED=0 gotest . -exec "$isolate" -tags invariants -run "$long" "${long_packages[@]}"
	CGO_ENABLED=0 gotest . -tags invariants "${serial[@]}"
	CGO_ENABLED=0 gotest . -run "$counting" ./erasure ./transport/internal/link # .ci/checks runs TestBudget last
}

race-long() { race -exec "$isolate" -run "$long" "${long_packages[@]}"; }

# cover has the tests, and the daemons, mounts and commands that they start, write their counters into one directory.
cover() {
	local module
	for module in . s3; do
		go build -C $module -coverpkg 'rfs/...' -ldflags '-s -w' -o "$work/bin/" ./cmd/... || exit 1
	done
	export RFS_TEST_BIN=$work/bin
	flags=(-coverpkg 'rfs/...' -skip "$counting" -exec "$isolate env GOCOVERDIR=$work/counters"
		-args "-test.gocoverdir=$work/counters")
	[ $# = 0 ] || { gotest . "$@"; return; }
	test_all_but "${slow[@]}"
	gotest . "${slow[@]}"
	gotest s3 ./...
}

# report_coverage prints the share of the statements that ran in each package, without generated code.
report_coverage() {
	mkdir -p bin
	go tool covdata textfmt -i "$work/counters" -o bin/cover.out || return
	printf '%-45s %10s %8s\n' package statements covered
	awk 'function row(name, n, hit) { return sprintf("%-45s %10d %7.1f%%", name, n, 100 * hit / n) }
		NR > 1 && $2 > 0 && $1 !~ /\.pb\.go:/ {
			sub("/[^/]*$", "", $1)
			all[$1] += $2; total += $2
			if ($3 > 0) { ran[$1] += $2; total_ran += $2 }
		}
		END {
			for (p in all) print row(p, all[p], ran[p]) | "sort"
			close("sort")
			print row("total", total, total_ran)
		}' bin/cover.out
	echo 'To see the lines: go tool -C s3 cover -html ../bin/cover.out'
}

case ${1:-} in
plain | race | race-long) ;;
cover)
	work=$(mktemp -d) || exit 1
	trap 'rm -rf "$work"' EXIT
	chmod 755 "$work" && mkdir -m 1777 "$work/counters" || exit 1 # some tests run programs as other users
	;;
*)
	echo 'usage: scripts/test.sh plain|race|race-long|cover [PACKAGE...]' >&2
	exit 2
	;;
esac
go build -o /dev/null ./scripts/testsum || exit 1 # or both ends of the pipe would compile the standard library
("$@"; exit $status) | go run ./scripts/testsum || status=1
[ "$1" != cover ] || report_coverage || status=1
exit $status
