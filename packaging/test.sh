#!/usr/bin/env bash
# usage: packaging/test.sh [install|arm64|N]...
# Tries the packages in a new Debian (scripts/fresh.sh). The default is all steps:
#
#   install  installs them where release 0.1 has stored files, reads these files, uses the libraries, removes the
#            packages, and looks for anything left behind; then it does the same with `git clone` and `make install`
#   arm64    builds those for arm64 on this machine, and runs their programs and the preload library in a guest of the rig
#   N        upgrades the packages of release 0.N to today's; 0.1 had none
set -euo pipefail
cd "$(dirname "$0")/.."

try_arm64() (
	make --no-print-directory packages ARM64=yes
	dir=$(mktemp -d)
	trap 'rm -rf "$dir"' EXIT
	for deb in bin/packages/arm64/*_arm64.deb; do dpkg-deb -x "$deb" "$dir"; done
	install -D packaging/test.sh "$dir/packaging/test.sh"
	RIG_GUEST=arm64 TMPDIR=/tmp env -C "$dir" "$PWD/scripts/rig/rig" -b qemu -m 4096 -w "$dir" bash packaging/test.sh inside arm64
)

if [ "${1:-}" != inside ]; then
	read -ra releases < <(scripts/released.sh list)
	if [ $# = 0 ]; then
		set -- install "${releases[@]:1}"
		if scripts/rig/has-guests.sh; then set -- "$@" arm64; else echo 'packages: the step arm64 is left out. It takes Debian 12 for amd64'; fi
	fi
	for step; do [[ $step =~ ^(install|arm64)$ ]] || scripts/released.sh commit "$step" >/dev/null; done
	for step; do
		if [ "$step" = arm64 ]; then try_arm64; else scripts/fresh.sh --caches packaging/test.sh inside "$step"; fi
	done
	exit
fi

source=$PWD
quiet() { "$@" >/tmp/log 2>&1 </dev/null || { cat /tmp/log >&2; echo "packages: failed: $*" >&2; exit 1; }; }
say() { echo "packages: $*"; }

# cluster PROGRAM COMMAND [FLAG...]: runs the command beside a cluster whose data is in /srv/rfs, mounted at /mnt/rfs.
cluster() {
	mkdir -p /mnt/rfs
	"$1" dev --dir /srv/rfs --mount /mnt/rfs "${@:3}" >/tmp/dev.log 2>&1 </dev/null &
	local dev=$! rc=0
	until mountpoint -q /mnt/rfs; do
		kill -0 $dev 2>/dev/null || { cat /tmp/dev.log >&2; exit 1; }
		read -rt 0.1 <> <(:) || true
	done
	bash -euc "$2" || rc=$?
	kill -INT $dev
	wait $dev || true
	return $rc
}

# installed is the list of files that a system without rfs has.
installed() { find /etc /opt /usr /var/lib $(ls -d /var/log/rfs 2>/dev/null) /root -xdev \( -path /var/lib/apt -o -path /var/lib/dpkg -o -path "$HOME/.cache" -o -path "$HOME/go" \) -prune -o -print | sort; }

# libraries uses librfs, the preload library and the Python module on the mount. Each has to take the ring.
libraries() {
	local examples
	examples=$(dirname "$(command -v rfs)")/../share/doc/rfs/examples
	# shellcheck disable=SC2046 # several flags
	cc -o /tmp/sample "$examples/librfs/sample.c" $(pkg-config --cflags --libs rfs) "$@"
	/tmp/sample /mnt/rfs/big 2>&1 | tee /tmp/log | grep -c . | grep -qx 1 && grep -q '^read 1048576 bytes' /tmp/log &&
		RFS_PRELOAD_EAGER=1 rfs run --debug -- dd if=/mnt/rfs/big of=/tmp/big bs=1M 2>/tmp/log && grep -q 'by ring: read [1-9]' /tmp/log && cmp /mnt/rfs/big /tmp/big &&
		python3 "$examples/python/loader.py" /mnt/rfs/images >/tmp/log 2>&1 && grep -q 'way: the ring' /tmp/log ||
		{ cat /tmp/log >&2; echo "packages: a library of $(command -v rfs) fails, or takes no ring" >&2; exit 1; }
	rm -r /mnt/rfs/images /tmp/sample /tmp/big
}
export -f libraries

# try begins with the data of release 0.1. It reads the old files with the installed programs, outside of the checkout, and writes new ones.
# Then it upgrades the cluster, which S3 needs, and reads them again.
try() {
	cd /
	rm -r /srv/rfs
	cp -a /srv/first /srv/rfs
	cluster "$(command -v rfs)" 'cd /mnt/rfs; sha256sum --quiet -c /srv/sums; cp -r /etc/apt new; diff -r /etc/apt new; rm -r new
		export RFS_CONFIG=/srv/rfs/client.toml
		mkdir -p /mnt/again; rfs mount --background /mnt/again; rfs umount /mnt/again; libraries
		rfs cluster upgrade >/dev/null'
	cluster "$(command -v rfs)" 'cd /mnt/rfs; sha256sum --quiet -c /srv/sums
		eval "$(grep "^ *export " /tmp/dev.log)"
		curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" -H "x-amz-content-sha256: UNSIGNED-PAYLOAD" \
			"$AWS_ENDPOINT_URL/docs/make/copyright" | cmp - docs/make/copyright' --s3
	for p in 'rfs version' 'rfsd version' 'rfs-s3 version' 'rfs-bench --help'; do quiet $p; done
	[ "$(readlink -f /sbin/mount.rfs)" = "$(command -v rfs)" ]
	ldconfig -p | grep librfs.so.1 >/dev/null
	local docs
	docs=$(dirname "$(command -v rfs)")/../share/doc/rfs
	ls "$docs"/../../man/{man1/rfs-run.1,man3/rfs_batch.3,man7/librfs.7,man8/rfsd.8,man8/rfs-s3-serve.8} >/dev/null
	diff -r "$source/docs" "$docs/docs"
	quiet systemd-analyze verify --man=no rfsd.service rfs-s3.service
	cd "$source"
}

# upgrade N builds the packages of release 0.N with that release's own Makefile, installs them, and upgrades them to today's.
upgrade() {
	local old=/tmp/old/bin/packages want
	want=$(scripts/version.sh package "$(scripts/version.sh)")
	quiet git clone --no-tags "$source" /tmp/old
	quiet git -C /tmp/old checkout "$(scripts/released.sh commit "$1")"
	quiet make -C /tmp/old packages

	# Both apt-get -y and rpm -U fail if the new version does not sort above the old one.
	quiet apt-get -qq -y --no-install-recommends install $old/*.deb
	echo '# edited' >>/etc/rfs/rfsd.toml
	quiet apt-get -qq -y --no-install-recommends -o Dpkg::Options::=--force-confold install ./bin/packages/*.deb
	quiet grep '^# edited' /etc/rfs/rfsd.toml
	quiet test "$(dpkg-query -W -f '${Version}\n' rfs rfsd rfs-s3 | sort -u)" = "$want"
	quiet test "$(/usr/bin/rfs version | cut -d ' ' -f 2)" = "$(scripts/version.sh)"
	diff -r docs /usr/share/doc/rfs/docs # no page stays at its old path
	quiet apt-get -qq -y purge rfs rfsd rfs-s3

	mkdir /tmp/old/root
	quiet rpm --root /tmp/old/root --nodeps --noscripts -i $old/*.rpm
	quiet rpm --root /tmp/old/root --nodeps --noscripts -U bin/packages/*.rpm
	quiet test "$(rpm --root /tmp/old/root -qa --qf '%{VERSION}\n' | sort -u)" = "$want"
	say "the packages of release 0.$1 ($(dpkg-deb -f $old/rfs_*.deb Version)) upgrade to $want"
	rm -rf /tmp/old
}

if [ "$2" = arm64 ]; then
	cp -r usr /
	for p in 'rfsd version' 'rfs-s3 version' 'rfs-bench --help'; do quiet $p; done
	rfs demo --source /usr/share/rfs --mib 16
	cluster rfs 'head -c 8M /dev/urandom | tee /tmp/want >/mnt/rfs/big
		RFS_PRELOAD_EAGER=1 rfs run --debug -- dd if=/mnt/rfs/big of=/tmp/big bs=1M 2>&1 | busybox grep "by ring: read [1-9]"
		busybox cmp /tmp/want /tmp/big'
	say "those for arm64 run on $(uname -rm)"
	exit
fi

quiet apt-get -qq update
quiet apt-get -qq -y --no-install-recommends install systemd-sysv procps curl fuse3 python3-numpy rpm
quiet make packages ARM64=
if [ "$2" != install ]; then
	upgrade "$2"
	exit
fi

released=$(scripts/released.sh build)
cluster "$released/rfs" 'cd /mnt/rfs; cp -r /usr/share/doc docs; head -c 30M /dev/urandom >big; find . -type f -exec sha256sum {} + >/srv/sums'
cp -a /srv/rfs /srv/first
say "release 0.1 stored $(wc -l </srv/sums) files"

installed >/tmp/before
quiet apt-get -qq -y --no-install-recommends install ./bin/packages/*.deb
rfsd config check /etc/rfs/rfsd.toml >/tmp/log 2>&1 && { echo "packages: the new configuration names no servers and passes" >&2; exit 1; }
grep -q cluster.meta /tmp/log || { cat /tmp/log >&2; exit 1; }
try
echo '# edited' >>/etc/rfs/rfsd.toml
quiet apt-get -qq -y reinstall ./bin/packages/*.deb
grep -q '^# edited' /etc/rfs/rfsd.toml || { echo "packages: an upgrade replaces the configuration" >&2; exit 1; }
quiet apt-get -qq -y purge rfs rfsd rfs-s3
installed | diff /tmp/before - || { echo "packages: these files appeared or are gone after the removal" >&2; exit 1; }
say "the .deb files install, read the files of release 0.1, and leave nothing but data"

mkdir /tmp/tarball
tar -C /tmp/tarball --strip-components 1 -xf bin/packages/*.tar.gz
PATH=/tmp/tarball/bin:$PATH PKG_CONFIG_PATH=/tmp/tarball/lib/pkgconfig PYTHONPATH=/tmp/tarball/share/rfs/python \
	cluster /tmp/tarball/bin/rfs 'libraries -Wl,-rpath,/tmp/tarball/lib'
say "the tarball's libraries work where it is unpacked"

mkdir /tmp/rpm
quiet rpm --root /tmp/rpm --nodeps --noscripts -i bin/packages/*.rpm
(cd /tmp/rpm && chroot . /usr/sbin/rfsd version >/dev/null 2>&1) || (cd /tmp/rpm && usr/sbin/rfsd version >/dev/null)
[ "$(/tmp/rpm/usr/bin/rfs run printenv LD_PRELOAD)" = /tmp/rpm/usr/lib64/librfs-preload.so ]
for p in rfs rfsd rfs-s3; do
	diff <(dpkg -c bin/packages/"$p"_*.deb | awk '$1 !~ /^d/ && $6 !~ /dist-packages/ { print substr($6, 2) }' | sort) \
		<(rpm -qplv bin/packages/"$p"-[0-9]*.rpm | awk '$1 !~ /^d/ { sub("/lib64/", "/lib/", $9); print $9 }' | sort) ||
		{ echo "packages: $p has other files as .rpm than as .deb" >&2; exit 1; }
done
say "the .rpm files have the same content"

quiet git clone "file://$source" /tmp/clone
quiet make -C /tmp/clone install
rm -rf /tmp/clone
[ -d /etc/rfs ] || { echo "packages: make install makes no /etc/rfs" >&2; exit 1; }
hash -r
try
say "git clone and make install do the same job"
