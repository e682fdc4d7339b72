#!/usr/bin/env bash
# usage: scripts/fresh.sh scripts/firstrun.sh root|user [PKG]
# Runs the README's two commands in a new Debian, and prints their times: as root in a clone, or as a user without sudo
# in a source archive. The tests come first, so that they find nothing downloaded or compiled.
set -euo pipefail
cd "$(dirname "$0")/.."
[[ ${1:-} =~ ^(root|user)$ && $PWD = /home/rfs && $PPID = 1 ]] || { sed -n 's/^# usage/usage/p' "$0" >&2; exit 2; }
as=() report='' status=0

# cpu_seconds prints the CPU time of the processes that have ended. Process 1 inherits daemons, and counts their time.
cpu_seconds() {
	awk -v hz="$(getconf CLK_TCK)" '{ ticks += $16 + $17 } END { printf "%d\n", ticks / hz }' /proc/{1,$$}/stat
}

# timed TARGET [VARIABLE...] makes the target, and adds a row to the report.
timed() {
	local before result=passed
	before=$(cpu_seconds) SECONDS=0
	"${as[@]}" make "$@" || result=FAILED status=1
	report+=$(printf '\n%-10s %8d %8d  %s' "make $1" $SECONDS $(($(cpu_seconds) - before)) $result)
}

become_user() {
	useradd --create-home user
	as=(runuser -u user --)
	git archive --prefix=rfs/ HEAD | "${as[@]}" tar -x -C ~user
	cd ~user/rfs
	# The user cannot install FUSE. So `make demo` has to say what to ask of the admin, who does only that.
	local said
	said=$("${as[@]}" make demo 2>&1) || true
	grep -x 'deps: as root: apt-get install fuse3' <<<"$said" || { echo "fresh: without FUSE: $said" >&2; exit 1; }
	scripts/deps.sh demo
}

[ "$1" = root ] || become_user
timed test ${2:+"PKG=$2"}
timed demo
[ ! -d ~user/.cache/rfs/logs ] || cp -r ~user/.cache/rfs/logs ~/.cache/rfs/
printf '\n%-10s %8s %8s%s\n' "as $1" seconds 'CPU s' "$report"
[ $status = 0 ] || echo 'The logs that are named above are now in ~/.cache/rfs/logs of this machine.'
exit $status
