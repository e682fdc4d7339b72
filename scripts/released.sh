#!/usr/bin/env bash
# usage: scripts/released.sh build [N]    build the programs and libraries of release 0.N (0.1), once, and print their folder;
#                                         "metrics" there has a line for each of its metrics
#        scripts/released.sh source [N]   print a folder with its source code
#        scripts/released.sh commit [N]   print its commit
#        scripts/released.sh list         print N of each release
#        scripts/released.sh api          check the exported Go API: print what api/next.txt lacks, and what breaks
#                                         the programs of a release; the exit status is then 1
#
# What a release stored, and programs written for it, work with every later one: tests try that with its programs.
# They stay in ~/.cache/rfs, outside the tree. The exit status is 3 if git lacks the release.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
commits=(
	[1]=3a83b2a5324b837e90286bf97de3c264d04b0b2c # cluster version 1
	[2]=0d5818a4f73aa1d34efbf4669955ac2d32d8eb54 # cluster version 2
	[3]=cbc9a0421071b0d1c360b9bd4c90ea73c4c5aa78 # cluster version 6
	[4]=18fbc9f58ff27fca9488f1cde59e8b50e79b3e1a # cluster version 8
)

# choose N sets commit and dir.
choose() {
	[[ $1 == [1-9] && -n ${commits[$1]:-} ]] || {
		echo "released: there is no release $1: want one of ${!commits[*]}" >&2
		exit 2
	}
	commit=${commits[$1]}
	dir=${XDG_CACHE_HOME:-$HOME/.cache}/rfs/released-${commit::12}
}

source_tree() {
	git cat-file -e "$commit^{commit}" 2>/dev/null || {
		echo "released: this checkout lacks the history with release ${commit::12}: git fetch --unshallow" >&2
		exit 3
	}
	rm -rf "$dir/src"
	mkdir -p "$dir/src"
	git archive "$commit" | tar -x -C "$dir/src"
}

# once FILE FUNCTION: has the function make it, in one process at a time.
once() {
	[ ! -e "$1" ] || return 0
	mkdir -p "$dir"
	exec 9>"$dir/lock"
	flock 9
	[ -e "$1" ] || { source_tree; "$2"; rm -rf "$dir/src"; }
	exec 9>&-
}

build() {
	rm -rf "$dir/new"
	for module in "$dir/src" "$dir/src/s3"; do
		[ ! -e "$module/go.mod" ] || CGO_ENABLED=0 go build -C "$module" -trimpath -buildvcs=false \
			-ldflags "-s -w -X rfs/internal/version.version=${commit::12}" -o "$dir/new/" ./cmd/... >&2
	done
	[ ! -d "$dir/src/librfs" ] || build_libraries >&2
	list_metrics | sort -u >"$dir/new/metrics"
	mv "$dir/new" "$dir/bin"
}

# list_metrics prints the names. From 0.4 on it prints the reference's rows, with name, type and labels.
list_metrics() {
	if [ -d "$dir/src/internal/metrics" ]; then
		grep -oh 'rfs_[a-z_]*' "$dir"/src/internal/metrics/*.go
	else
		grep '^| .rfs_' "$dir/src/docs/reference/metrics.md" | cut -d '|' -f 2-4 | sed 's/ *$//'
	fi
}

# build_libraries adds the C libraries and the Python module, and the release's own tests as programs that use them.
build_libraries() (
	cd "$dir/src/librfs"
	make -s OUT="$dir/new" CFLAGS=-O0
	cc -w -pthread -I . -o "$dir/new/test-library" test/testdata/library.c -L "$dir/new" -lrfs
	cc -w -pthread -o "$dir/new/test-preload" test/testdata/preload.c
	cp -r python "$dir/new/"
)

source_code() { mv "$dir/src" "$dir/source"; }

case ${1:-} in
build)
	choose "${2:-1}"
	once "$dir/bin" build
	echo "$dir/bin"
	;;
source)
	choose "${2:-1}"
	once "$dir/source" source_code
	echo "$dir/source"
	;;
commit)
	choose "${2:-1}"
	echo "$commit"
	;;
list) echo "${!commits[@]}" ;;
api)
	# With -trimpath the packages that a release shares with today's are compiled once.
	export CGO_ENABLED=0 GOFLAGS="${GOFLAGS:-} -trimpath"
	added=$(go run ./scripts/apicheck -new .)
	diff -B -U0 api/next.txt - <<<"$added" >&2 || {
		echo "released: the exported Go API has changed. If outsiders need these names: go run ./scripts/apicheck -new . >api/next.txt" >&2
		exit 1
	}
	status=0
	for n in "${!commits[@]}"; do
		choose "$n"
		once "$dir/source" source_code
		breaks=$(go run ./scripts/apicheck -release "0.$n" "$dir/source") || {
			[ -z "$breaks" ] || printf 'programs written for release 0.%s (%s) break:\n%s\n' "$n" "${commit::7}" "$breaks" >&2
			status=1
		}
	done
	exit $status
	;;
*)
	sed -n '2,/^set -/s/^# \{0,1\}//p' "$0" | sed '$d' >&2
	exit 2
	;;
esac
