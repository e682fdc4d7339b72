#!/usr/bin/env bash
# usage: packaging/build.sh NFPM VERSION GLIBC [arm64]
# Makes the packages of what `make install` installed below bin/packages/tree.
set -euo pipefail
umask 022 # the packages keep the modes of the files that are made here
cd "$(dirname "$0")/.."
nfpm=$1 version=$2 glibc=$3 out=bin/packages root=bin/packages/tree

PACKAGE_VERSION=$(scripts/version.sh package "$version")
export PACKAGE_VERSION PACKAGE_GLIBC=$glibc

# The programs and libraries must not depend on the machine that built them.
check() {
	for p in "$root"/usr/bin/* "$root"/usr/sbin/{rfsd,rfs-s3} "$root"/usr/lib/librfs{.so.1,-preload.so}; do
		[[ $p == *.so* ]] || go version -m "$p" | grep -e -tags= | grep -w rdma | grep -qw dpdk || { echo "packages: $p lacks RDMA or DPDK" >&2; exit 1; }
		needs=$({ echo "$glibc"; objdump -T "$p" | sed -n 's/.*GLIBC_\([0-9.]*\).*/\1/p'; } | sort -V | tail -n 1)
		[ "$needs" = "$glibc" ] || { echo "packages: $p needs glibc $needs, and must run with $glibc" >&2; exit 1; }
		if objdump -p "$p" | grep NEEDED | grep -Ev ' (lib(c|pthread|dl|resolv)\.so|ld-linux)' >&2; then
			echo "packages: $p needs these libraries to start, which nodes may lack" >&2
			exit 1
		fi
	done
}

# pack ARCH DIR
pack() {
	local -x PACKAGE_ARCH=$1
	local out=$2
	check
	rm -f "$out"/*.deb "$out"/*.rpm "$out"/*.tar.gz
	for p in rfs rfsd rfs-s3; do
		for format in deb rpm; do "$nfpm" package --config "packaging/$p.yaml" --packager "$format" --target "$out/" >/dev/null; done
	done
	tar -C "$root" --owner=0 --group=0 --transform "s,^\./usr,rfs-$PACKAGE_VERSION," --exclude ./usr/sbin/mount.rfs \
		-czf "$out/rfs-$PACKAGE_VERSION-linux-$PACKAGE_ARCH.tar.gz" ./usr
	ls -sh1 "$out"/*.deb "$out"/*.rpm "$out"/*.tar.gz
}

"$root/usr/sbin/rfsd" config init >"$out/rfsd.toml"
pc=$root/usr/lib/pkgconfig/rfs.pc
cp "$pc" "$out/deb.pc"
sed 's,^libdir=.*,libdir=/usr/lib64,' "$pc" >"$out/rpm.pc"
# shellcheck disable=SC2016 # pkg-config expands these, wherever the tarball is unpacked
sed -i 's,^prefix=.*,prefix=${pcfiledir}/../..,; s,^libdir=.*,libdir=${prefix}/lib,' "$pc"
pack "$(go env GOARCH)" "$out"
if [ "${4:-}" = arm64 ]; then
	packaging/arm64.sh "$glibc" "$root"
	pack arm64 "$out/arm64"
fi
