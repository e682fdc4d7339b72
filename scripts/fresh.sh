#!/usr/bin/env bash
# usage: scripts/fresh.sh [COMMAND...]
# Runs COMMAND (default: scripts/firstrun.sh) as a new user would: in a freshly installed Debian server, on a
# clone of the last commit. The Debian lives in a folder. Its mounts and processes are its own and end with the
# command. It uses this machine's network, Go and Go's caches.
#
#   FRESH_SUITE   Debian's release (bookworm)
#   FRESH_DIR     directory for the folder (/var/tmp), which needs 10 GB
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
case ${1:-} in -h | --help) sed -n '2,/^set -/s/^# \{0,1\}//p' "$0" | sed '$d'; exit 0 ;; esac
[ "$(id -u)" = 0 ] || { echo "fresh: needs root, for debootstrap and mounts" >&2; exit 1; }
[ $# -gt 0 ] || set -- scripts/firstrun.sh
PATH=$PATH:/usr/sbin:/sbin
command -v debootstrap >/dev/null || {
	apt-get -qq update && DEBIAN_FRONTEND=noninteractive apt-get -qq -y --no-install-recommends install debootstrap
} </dev/null >/dev/null
suite=${FRESH_SUITE:-bookworm}
mirror=$(apt-get indextargets --format '$(REPO_URI)' "Codename: $suite" | head -n 1)
[ -n "$mirror" ] || { echo "fresh: apt has no repository of $suite" >&2; exit 1; }

dir=$(mktemp -d "${FRESH_DIR:-/var/tmp}/rfs-fresh.XXXXXX")
system=
trap '{ [ -z "$system" ] || kill -KILL "$system"; wait; } 2>/dev/null || true; rm -rf --one-file-system "$dir"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP
root=$dir/root
# The base system is installed once a week. It has the packages that Debian's installer adds on a server.
base=${XDG_CACHE_HOME:-$HOME/.cache}/rfs/debian-$suite.tar
mkdir "$root"
if [ -n "$(find "$base" -mtime -7 2>/dev/null)" ]; then
	tar -C "$root" -xpf "$base"
else
	debootstrap --variant=minbase --include=initramfs-tools,busybox,make,git,ca-certificates,iproute2,procps,kmod,udev,systemd-sysv,openssh-client,sudo,less \
		"$suite" "$root" "$mirror" >"$dir/debootstrap.log" 2>&1 || { tail "$dir/debootstrap.log" >&2; exit 1; }
	mkdir -p "${base%/*}"
	tar -C "$root" -cf "$base.$$" . && mv "$base.$$" "$base"
fi
echo force-unsafe-io >"$root/etc/dpkg/dpkg.cfg.d/fresh" # no sync of each file: the system is gone soon
cp -r /etc/apt/. "$root/etc/apt/"
find "$root/etc/apt/sources.list.d" -type f -exec grep -L "$mirror" {} + | xargs -r rm -f || true
cp /etc/resolv.conf /etc/hosts "$root/etc/"
cp -r /usr/share/keyrings/. "$root/usr/share/keyrings/"
cp -rL --remove-destination /etc/ssl/certs/. "$root/etc/ssl/certs/"
git clone -q . "$root/home/rfs"

goroot=$(go env GOROOT) modules=$(go env GOMODCACHE) cache=$(go env GOCACHE)
mkdir -p "$root$goroot" "$root/go/mod" "$root/go/cache" "$modules" "$cache"
export dir root goroot modules cache
# Mounts and processes end with these namespaces, and the namespaces with unshare, which ignores SIGTERM. The first
# process stays a shell, because it has to reap what others leave.
unshare --mount --pid --fork --kill-child --propagation private bash -euc '
	mount --bind "$root" "$root"
	mount --bind "$goroot" "$root$goroot"
	mount --bind "$modules" "$root/go/mod"
	mount --bind "$cache" "$root/go/cache"
	mount -t proc proc "$root/proc"
	mount --rbind /sys "$root/sys"
	mount --rbind /dev "$root/dev"
	mount -t tmpfs tmpfs "$root/run"
	# A root of its own, as on a server: in a mere chroot the kernel refuses user namespaces.
	cd "$root"
	mkdir -p mnt/host
	PATH=$PATH:/usr/sbin:/sbin pivot_root . mnt/host
	exec chroot . env -i HOME=/root TERM="${TERM:-dumb}" LANG=C.UTF-8 CI=true PATH="$goroot/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" \
		GOPROXY="$(go env GOPROXY)" GOSUMDB="$(go env GOSUMDB)" GOMODCACHE=/go/mod GOCACHE=/go/cache \
		bash -c "umount -l /mnt/host; cd /home/rfs; \"\$@\"; exit \$?" fresh "$@"' fresh "$@" </dev/null &
system=$!
wait "$system" && rc=0 || rc=$?
system=
exit "$rc"
