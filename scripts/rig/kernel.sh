#!/usr/bin/env bash
# usage: RIG_GUEST=6.1|6.12|arm64|64k scripts/rig/kernel.sh mount|twin
# Runs the mount's tests, or the twin without S3 and power cuts, in a guest of the rig. It takes root.
# RIG_RUN and RIG_SKIP choose the tests, like -run and -skip of `go test`. TWIN has flags for the twin.
# On amd64 the mounts lack CAP_SYS_RESOURCE, as those of users do. They have the options in RFS_TEST_MOUNT.
# Their shared cluster is not emulated: it runs beside the guest, in a network namespace that has nothing else.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=scripts/rig/common.sh
. "$here/common.sh"

# for_guest VERB ARGUMENT... compiles into $dir/guest.
for_guest() { GOARCH=${arch/ppc64el/ppc64le} go "$1" -ldflags '-s -w' -o "$dir/guest/" "${@:2}"; }

if [ "${1:-}" != --in-net ]; then
	case ${1:-} in
	mount) package=mount ;;
	twin) package=test/internal/twin ;;
	*) die "tests '${1:-}': want mount or twin" ;;
	esac
	cd "$here/../.."
	export CGO_ENABLED=0
	dir=$(mktemp -d "${TMPDIR:-/tmp}/rfs-rig-test.XXXXXX")
	trap 'rm -rf "$dir"' EXIT
	"$here/rig" -b qemu prepare
	for_guest test -vet=off -c "./$package"
	[ "$1" != twin ] || for_guest build ./cmd/rfs
	go build -ldflags '-s -w' -o "$dir/" ./cmd/rfs ./cmd/rfsd ./scripts/testsum cmd/test2json
	cd "$dir"
	unshare --net "$here/kernel.sh" --in-net "$@" | ./test2json -t -p "rfs/$package" | ./testsum
	exit
fi

if [ "$2" = twin ]; then # as in test/internal/twin/site.go
	pool='--unit 256KiB --cell 64KiB' meta='session_lease = "10s"'
	disk='mkfs.ext4 -q /dev/shm/disk 64M >/dev/null; mount /dev/shm/disk /var/tmp; chmod 1777 /var/tmp;' # for O_DIRECT
	read -ra flags <<<"-test.run=${RIG_RUN:-TestTwin} -bin /run -sites 1 -shrink 0 -without crowd ${TWIN:--seeds 2}" # a crowd takes minutes
else
	pool='' meta='' disk=''
	flags=(-test.run="${RIG_RUN:-Map|Mmap|InAPage|TestPages[AO]|nPages|PageCache|Cached|Append|Records|NodesTrunc|NewAttr|Failed|KernelLearns|SetID|StuckRead}"
		-test.skip="${RIG_SKIP:-}")
fi
ip link set lo up
ip address add 10.0.2.2/32 dev lo # the guest's name for the host
./rfsd cluster key key >/dev/null
printf 'key_file = "%s"\nmeta = ["10.0.2.2:7440"]\n[transport]\nmode = "tcp"\narena = "128MiB"\nwindow = "16MiB"\n' "$PWD/key" >client.toml
cat >rfsd.toml <<END
[cluster]
$(cat client.toml)
[node]
roles = ["meta", "storage"]
listen = "0.0.0.0:7440"
advertise = "10.0.2.2:7440"
state_dir = "$PWD/state"
socket = "$PWD/sock"
[meta]
dir = "$PWD/meta"
$meta
$(printf '[[storage.target]]\ndir = "%s"\ncapacity = "256MiB"\n' "$PWD"/t{1..3})
END
mkdir t{1..3}
./rfsd run --config rfsd.toml >log 2>&1 &
trap 'kill -KILL $! && wait $! 2>/dev/null || true' EXIT
for step in 'rfsd cluster init --config rfsd.toml' "rfs --config client.toml pool create default ec:2+1 --slots 16 $pool"; do
	until ./$step >said 2>&1; do
		[ $SECONDS -lt 120 ] || die "$step: $(tail said log)"
		sleep 0.2
	done
done
as=()
[ "$arch" != amd64 ] || as=(setpriv --bounding-set -sys_resource)
# The share has no cache, so the guest runs copies of the programs. The logs that a failed test keeps end with the guest.
run='uname -rm >&2; cp guest/* /run; cd /run; "$@" 2>&1 || { find ~/.cache/rfs/logs -type f -exec tail -v -n 40 {} + >&2; exit 1; }'
RFS_TEST_CLUSTER=$PWD/client.toml RIG_NET=1 TMPDIR=/dev/shm "$here/rig" -b qemu -m 4096 -w "$PWD" \
	bash -ec "$disk$run" - \
	"${as[@]}" "/run/$2.test" -test.v=test2json -test.timeout=$((${RIG_TIMEOUT:-900} - 60))s "${flags[@]}"
