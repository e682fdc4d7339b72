#!/usr/bin/env bash
# usage: packaging/arm64.sh GLIBC TREE
# Replaces the programs and libraries that are installed below TREE by those for arm64. It runs on Debian for amd64.
set -euo pipefail
cd "$(dirname "$0")/.."
here=$PWD/scripts/rig RIG_GUEST=arm64
# shellcheck source=scripts/rig/common.sh
. "$here/common.sh"
out=$PWD/bin/packages/arm64/build sysroot=$cache/headers-arm64

# The programs open libibverbs and DPDK at run time, so the headers are enough. Those of libibverbs are the host's.
get_headers() (
	mkdir -p "$sysroot" && cd "$sysroot"
	use_guest_apt
	for package in libdpdk-dev libbsd-dev; do unpack $package --exclude '*.a'; done
	rm -rf apt
	sed "/^Libs/d; s,^prefix=,&$sysroot,; s,^Cflags:,& -I$sysroot/usr/include -I$sysroot/usr/include/aarch64-linux-gnu," \
		usr/lib/aarch64-linux-gnu/pkgconfig/libdpdk-libs.pc >libdpdk.pc
)

scripts/deps.sh cross
[ -s "$sysroot/libdpdk.pc" ] || get_headers
unset CGO_CFLAGS CGO_CPPFLAGS CGO_LDFLAGS # these, and the flags of make, are meant for the host
export CC=aarch64-linux-gnu-gcc GOARCH=arm64 PKG_CONFIG_PATH=$sysroot
packaging/oldlibc.sh "$1" "$out/libc"
make --no-print-directory build CC=$CC PROGRAMS_OUT="$out" RDMA=rdma DPDK=dpdk LINK="-extldflags \"-L$out/libc\"" \
	CFLAGS='-O2 -g' CPPFLAGS= CLIBS_OUT="$out" CLIBS_LINK="-s -L$out/libc"
cp "$out"/{rfs,rfs-bench} "$2/usr/bin/"
cp "$out"/{rfsd,rfs-s3} "$2/usr/sbin/"
cp "$out"/librfs{.so.1,-preload.so} "$2/usr/lib/"
rm -r "$out"
