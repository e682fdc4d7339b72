#!/usr/bin/env bash
# usage: scripts/version.sh                   print the version of this tree, such as 0.4, 0.4-dev or 0.4-dev-dirty
#        scripts/version.sh package VERSION   print the version for the .deb and .rpm files of that VERSION
#
# The number comes from internal/version/VERSION, so a build needs neither git nor tags.
set -euo pipefail
CDPATH='' cd "$(dirname "${BASH_SOURCE[0]}")/.."
file=internal/version/VERSION

if [ "${1:-}" != package ]; then
	dirty=
	[ ! -e .git ] || [ -z "$(git status --porcelain --untracked-files=no 2>/dev/null)" ] || dirty=-dirty
	echo "$(<$file)$dirty"
	exit
fi

# dpkg and rpm sort "~" before everything, so 0.4~dev.DATE comes after 0.3 and before 0.4. The date is that of the
# commit, which git also gives to the files of a source archive.
version=${2#v}
[[ $version == [0-9]*.[0-9]* ]] || version=$(<$file)-$version # a site's own label
if [[ $version == *-dev* ]]; then
	{ [ -e .git ] && stamp=$(TZ=UTC git log -1 --date=format-local:%Y%m%d%H%M%S --format=%cd.%h 2>/dev/null); } ||
		stamp=$(date -u -r $file +%Y%m%d%H%M%S)
	version="${version%%-dev*}~dev.$stamp${version#*-dev}"
fi
version=$(sed -E 's/^([0-9.]+)-(rc[0-9.]*)$/\1~\2/' <<<"$version") # a release candidate precedes its release, too
echo "${version//-/+}"
