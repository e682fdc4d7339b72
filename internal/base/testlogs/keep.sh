#!/usr/bin/env bash
# usage: internal/base/testlogs/keep.sh TEST [FILE...]
# Keeps the daemons' logs of a failed test for a week, and names the copies. Without files it keeps its input.
# It also prints the last warnings and errors, for readers who have only the output of CI.
set -euo pipefail
logs=${XDG_CACHE_HOME:-$HOME/.cache}/rfs/logs
mkdir -p "$logs"
find "$logs" -mindepth 1 -maxdepth 1 -mtime +7 -exec rm -rf {} + 2>/dev/null || true # another test may remove them, too
name=${1//[^A-Za-z0-9]/-}
dir=$(mktemp -d "$logs/${name::100}.XXXX")
shift
[ $# != 0 ] || cat >"$dir/log"
for file; do [ ! -s "$file" ] || cp -r --backup=numbered -- "$file" "$dir/"; done
cd "$dir"
echo "The logs are in $dir: $(ls | paste -sd ' ')"
grep -raHE '^(panic|fatal error): |(level=|:[0-9]{2} )(WARN|ERROR) ' | sort -s -t : -k 2 -b | awk '
	/:(panic|fatal error): / { print; next }
	{ last[++n] = $0 }
	END { for (i = n > 8 ? n - 7 : 1; i <= n; i++) print last[i] }' | cut -c 1-300 || true
