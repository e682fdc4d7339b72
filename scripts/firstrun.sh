#!/usr/bin/env bash
# Runs a new user's first commands, and prints their times. scripts/fresh.sh calls it in a new Debian.
# `make` and `make test` each begin with an empty build cache.
set -euo pipefail
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# cpu_seconds prints the CPU time of the processes that have ended. Process 1 inherits daemons, and counts their time.
cpu_seconds() {
	awk -v hz="$(getconf CLK_TCK)" '{ ticks += $16 + $17 } END { printf "%d\n", ticks / hz }' /proc/{1,$$}/stat
}

# timed COMMAND... adds a row to the report, and leaves the command's CPU time in cpu.
timed() {
	local before line
	before=$(cpu_seconds) SECONDS=0
	"$@" | while IFS= read -r line; do
		printf '%s\n' "$line"
		[[ $line != ok\ *rfs/* || -e $work/first ]] || echo $SECONDS >"$work/first"
	done || status=1
	cpu=$(($(cpu_seconds) - before))
	printf '%-10s %8d %8d\n' "$*" $SECONDS $cpu >>"$work/report"
}

status=0
GOCACHE=$work/cache-make timed make
make_cpu=$cpu
GOCACHE=$work/cache-make timed make demo
make -s clean
GOCACHE=$work/cache-test timed make test

printf '\n%-10s %8s %8s\n' command seconds 'CPU s'
cat "$work/report"
awk "BEGIN { printf \"make test took %.1f times the CPU time of make; the goal is at most 4.\n\", $cpu / $make_cpu }"
[ ! -e "$work/first" ] || echo "Its first result came after $(<"$work/first") s, with the installation of packages."
exit $status
