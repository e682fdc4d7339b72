#!/usr/bin/env bash
# usage: scripts/fuzz.sh FUZZTIME [K/N]
# Runs each fuzz target of the tree, or of the Kth Nth of its packages, for a number of inputs (3000x) or a time (30s).
# `go test -fuzz` would instrument all imported packages, which takes minutes for Pebble. This script instruments only rfs.
set -euo pipefail
cd "$(dirname "$0")/.."
fuzztime=${1:-3000x}
root=$PWD
tmp=$(mktemp -d)
trap 'rm -r "$tmp"' EXIT

# over recognizes the end of the time, which Go before 1.27 may report as a failure (go.dev/issue/75804). A real failure names its input.
over() { grep -qx '    context deadline exceeded' "$tmp/out" && ! grep -qi 'failing input\|failure while' "$tmp/out"; }

dirs=$(git grep -lE '^func Fuzz' -- '*_test.go' | xargs -n 1 dirname | sort -u | split -n "r/${2:-1/1}")
for dir in ${dirs:?this share has no package}; do
	cd "$root/$dir"
	CGO_ENABLED=0 go test -c -vet=off -gcflags='rfs/...=-d=libfuzzer' -o "$tmp/test" .
	for name in $(sed -nE 's/^func (Fuzz[A-Za-z0-9_]+).*/\1/p' ./*_test.go); do
		printf 'fuzz %s %s\n' "$dir" "$name"
		"$tmp/test" -test.run '^$' -test.fuzz "^$name\$" -test.fuzztime "$fuzztime" -test.fuzzminimizetime 1x \
			-test.fuzzcachedir "$root/.cache/fuzz/$dir" -test.timeout 30m 2>&1 | tee "$tmp/out" | sed -un '/^fuzz: elapsed/p' ||
			over || {
			grep -av '^fuzz: elapsed' "$tmp/out"
			exit 1
		}
	done
done
