#!/usr/bin/env bash
# usage: scripts/parts.sh COMMAND...
# Runs all commands, also after one has failed, and ends with their times and with those that failed.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
unset MAKEFLAGS MAKELEVEL # each part runs as if it was typed

report=() failed=()
for part; do
	echo "== $part"
	began=$SECONDS
	bash -c "$part" || failed+=("$part")
	report+=("$(printf '%5d s  %s' $((SECONDS - began)) "$part")")
done
printf '%s\n' "${report[@]}"
[ ${#failed[@]} != 0 ] || exit 0
echo "These parts failed. Each command repeats one:"
printf '  %s\n' "${failed[@]}"
exit 1
