#!/usr/bin/env bash
# usage: scripts/s3/test.sh [aws|rclone|s3cmd|s5cmd|boto3|pyarrow|s3fs|restart]...
# Each S3 client copies files to a real gateway and back, and a mount beside it must show the same. Then `rfs dev --s3` is restarted and killed.
# The clients are those on PATH, and the modules of each python3 there. The last line names those that are missing.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
PATH=$here/../../bin:$PATH
all=(aws rclone s3cmd s5cmd boto3 pyarrow s3fs restart)
for part; do
	[[ " ${all[*]} " == *" $part "* ]] || { sed -n 's/^# usage/usage/p' "$0" >&2; exit 2; }
done
[ $# != 0 ] || set -- "${all[@]}"

tmp=$(mktemp -d) dev=
cd "$tmp"
umask 022
fail() { echo "s3: FAILED: $*" >&2; exit 1; }
cleanup() {
	[ "$1" = 0 ] || "$here/../../internal/base/testlogs/keep.sh" s3 "$tmp/dev.log" >&2 || true
	[ -z "$dev" ] || { kill "$dev"; wait "$dev"; } || true
	rm -rf --one-file-system "$tmp"
}
trap 'cleanup $?' EXIT
trap 'exit 130' INT TERM

# No client may find the user's settings, or look for a key or a region elsewhere.
unset "${!AWS_@}" "${!RCLONE_@}" {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
export AWS_EC2_METADATA_DISABLED=true AWS_CONFIG_FILE=/dev/null AWS_SHARED_CREDENTIALS_FILE=/dev/null AWS_MAX_ATTEMPTS=1 AWS_PAGER='' LC_ALL=C.UTF-8

# within_a_minute COMMAND... repeats the command until it succeeds.
within_a_minute() {
	for _ in $(seq 600); do
		! "$@" || return 0
		sleep 0.1
	done
	fail "waited a minute for: $*"
}
ready() { kill -0 "$dev" || fail "rfs dev has ended"; grep -q Ctrl-C dev.log; }

# start runs the cluster, and takes over the variables that it prints.
start() {
	: >dev.log
	rfs dev --s3 --http= --dir cluster "$@" >dev.log 2>&1 &
	dev=$!
	within_a_minute ready
	eval "$(grep '^ *export ' dev.log)"
	[[ $AWS_ENDPOINT_URL == http://127.0.0.1:* ]] || fail "the gateway is at $AWS_ENDPOINT_URL"
}

# make_tree makes the files that each client copies: sizes around a pack, a stripe and a part, names that need escapes, and more than a page of a listing.
make_tree() {
	mkdir -p tree/{sizes,many,'odd names/a/b/c'}
	for size in 0 1 4096 65537 1048576 $((5 << 20)) $(((8 << 20) + 1)) $(((23 << 20) + 17)); do head -c "$size" /dev/urandom >"tree/sizes/$size"; done
	for name in 'a b' 'a+b' 'a%20b' 'a&b=c' 'a?b#c' "it's" '"a"' '<a>' 'a;b,c:d@e' '~a*' .hidden ...  a.b a-b a0 a/b/c/d 'größe' '日本語' '🙂' "$(printf 'n%.0s' {1..200})"; do
		echo "$name" >"tree/odd names/$name"
	done
	for i in {1..1010}; do echo "$i" >"tree/many/$i"; done
}
same() { diff -r "$1" "$2" >&2 || fail "$part: $2 differs from $1"; }

# there_and_back BUCKET runs the same steps with the functions of a client: CLIENT_make, _sync, _presign and _remove. _sync takes paths and s3:// URLs.
there_and_back() {
	local bucket=s3://$part-test dir=mnt/$part-test
	"${part}_make" "$bucket"
	"${part}_sync" tree "$bucket/put"
	same tree "$dir/put"
	cp -r tree "$dir/written"
	for from in put written; do
		mkdir back
		"${part}_sync" "$bucket/$from" back
		same tree back
		rm -r back
	done
	for from in put/sizes 'written/odd names'; do # the gateway copies these itself
		"${part}_sync" "$bucket/$from" "$bucket/copy/$from"
		same "$dir/$from" "$dir/copy/$from"
	done

	cp -r 'tree/odd names' changed
	echo 'more than before' >>'changed/a b' && rm changed/a+b && echo new >changed/new
	"${part}_sync" changed "$bucket/put/odd names"
	same changed "$dir/put/odd names"
	rm -r changed

	if [ "$(type -t "${part}_presign")" ]; then
		curl -fsS "$("${part}_presign" "$bucket/written/odd names/a&b=c")" | cmp - 'tree/odd names/a&b=c' || fail "$part: a presigned URL"
	fi
	rm -r "$dir/written"
	"${part}_remove" "$bucket"
	[ ! -e "$dir" ] || fail "$part: the bucket is still on the mount"
}

aws_s3() { aws --endpoint-url "$AWS_ENDPOINT_URL" s3 "$@"; }
aws_make() { aws_s3 mb "$1" >/dev/null; }
aws_sync() { aws_s3 sync --only-show-errors --delete "$1" "$2"; }
aws_presign() { aws_s3 presign "$1"; }
aws_remove() { aws_s3 rb --force "$1" >/dev/null; }

rclone_s3() {
	rclone --config /dev/null --quiet --retries 1 --low-level-retries 1 --s3-provider Other --s3-endpoint "$AWS_ENDPOINT_URL" --s3-region "$AWS_REGION" \
		--s3-access-key-id "$AWS_ACCESS_KEY_ID" --s3-secret-access-key "$AWS_SECRET_ACCESS_KEY" --s3-upload-cutoff 8M --s3-copy-cutoff 8M "${@/#s3:\/\//:s3:}"
}
rclone_make() { rclone_s3 mkdir "$1"; }
rclone_sync() { rclone_s3 sync "$1" "$2"; }
rclone_presign() { rclone_s3 link --expire 1h "$1"; }
rclone_remove() { rclone_s3 purge "$1"; }

s3cmd_s3() {
	s3cmd --config /dev/null --stop-on-error --no-ssl --host "${AWS_ENDPOINT_URL#http://}" --host-bucket "${AWS_ENDPOINT_URL#http://}" --region "$AWS_REGION" \
		--access_key "$AWS_ACCESS_KEY_ID" --secret_key "$AWS_SECRET_ACCESS_KEY" "$@"
}
s3cmd_make() { s3cmd_s3 --quiet mb "$1"; }
s3cmd_sync() { s3cmd_s3 --quiet sync --delete-removed --no-preserve "$1/" "$2/"; }
s3cmd_presign() { s3cmd_s3 signurl "$1" +3600; }
s3cmd_remove() { s3cmd_s3 --quiet rb --recursive --force "$1"; }

s5cmd_s3() { s5cmd --endpoint-url "$AWS_ENDPOINT_URL" --retry-count 0 --numworkers 16 --log error "$@"; }
s5cmd_make() { s5cmd_s3 mb "$1"; }
s5cmd_sync() { s5cmd_s3 sync --delete "$1/*" "$2/"; }
s5cmd_presign() { s5cmd_s3 presign "$1"; }
s5cmd_remove() { s5cmd_s3 rm "$1/*" && s5cmd_s3 rb "$1"; }

# python_with MODULES prints the Python that has the modules.
python_with() {
	for python in $(type -ap python3) /usr/bin/python3; do
		! "$python" -c "import $1" 2>/dev/null || { echo "$python"; return; }
	done
	return 1
}

gateway_is_gone() { ! curl -s -o /dev/null "$AWS_ENDPOINT_URL"; }
restart() {
	local last=$AWS_ACCESS_KEY_ID keys
	kill -INT "$dev"
	wait "$dev" || fail "rfs dev ends with exit code $?"
	dev=
	gateway_is_gone || fail "the gateway outlives rfs dev"
	start
	keys=$(rfs-s3 key ls)
	[[ $keys == *"$AWS_ACCESS_KEY_ID"* && $keys != *"$last"* ]] || fail "after a restart the keys are: $keys"
	kill -KILL "$dev"
	wait "$dev" 2>/dev/null || true
	dev=
	within_a_minute gateway_is_gone
}

mkdir mnt
make_tree
missing=()
for part; do
	[ -n "$dev" ] || start --mount mnt
	case $part in
	restart) run=(restart) ;;
	boto3 | pyarrow | s3fs) run=("$(python_with "${part/s3fs/s3fs, dask.dataframe, zarr}")" "$here/with_$part.py" mnt) || run=() ;;
	*) run=(there_and_back) && command -v "$part" >/dev/null || run=() ;;
	esac
	[ ${#run[@]} != 0 ] || { missing+=("$part"); continue; }
	echo "s3: $part"
	"${run[@]}"
done
[ ${#missing[@]} = 0 ] || echo "s3: left out, because they are not installed: ${missing[*]}. With micromamba on PATH, make test-s3 installs them"
