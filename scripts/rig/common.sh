# Functions that the rig's scripts share. They source this file; $here is scripts/rig.
cache=${RFS_RIG_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/rfs-rig}

note() { echo "rig: $*" >&2; }
die() { note "$@"; exit 125; }
usage() { sed -n '2,/^set -/s/^# \{0,1\}//p' "$here/rig" | sed '$d'; }

# The guests of qemu. Only the first has soft-RoCE. Those of another architecture see a small Debian instead of the host's files.
guest=${RIG_GUEST:-6.1}
case $guest in
6.1) arch=amd64 image=linux-image-amd64 ;;
6.12) arch=amd64 image=linux-image-6.12-amd64 ;;
arm64) arch=arm64 image=linux-image-arm64 ;;
64k) arch=ppc64el image=linux-image-6.12-powerpc64le-64k ;;
*) die "RIG_GUEST=$guest: want 6.1, 6.12, arm64 or 64k" ;;
esac
boot=$cache/qemu-$guest
case $arch in
amd64) emulator=qemu-system-x86_64:qemu-system-x86 board=pc,usb=off,vmport=off cpu=max console=ttyS0 root=/ ;;
arm64) emulator=qemu-system-aarch64:qemu-system-arm board=virt cpu=neoverse-n1 console=ttyAMA0 root=$boot/root ;;
ppc64el) emulator=qemu-system-ppc64:qemu-system-ppc board=pseries,cap-cfpc=broken,cap-sbbc=broken,cap-ibs=broken,cap-ccf-assist=off cpu=power9 console=hvc0 root=$boot/root ;;
esac

# need CMD:PACKAGE... installs the packages whose command is missing. A caller that needs more than the
# command tests that itself, and calls install.
need() {
	local n pkgs=()
	for n in "$@"; do
		PATH=$PATH:/sbin:/usr/sbin command -v "${n%%:*}" >/dev/null || pkgs+=("${n#*:}")
	done
	[ ${#pkgs[@]} = 0 ] || install "${pkgs[@]}"
}

install() {
	command -v apt-get >/dev/null || die "missing here: $* (names of Debian's packages): install them"
	[ "$(id -u)" = 0 ] || die "missing here: as root: apt-get install $*"
	note "installing $*"
	DEBIAN_FRONTEND=noninteractive
	export DEBIAN_FRONTEND
	apt-get -qq update </dev/null >/dev/null 2>&1 || true
	apt-get -qq -y --no-install-recommends install "$@" </dev/null >/dev/null || die "cannot install $*"
}

# use_guest_apt gives apt the guest's architecture from now on, with lists of its own in ./apt.
use_guest_apt() {
	mkdir -p apt/{lists,archives}/partial
	: >apt/status
	printf '%s "%s";\n' APT::Architecture "$arch" APT::Architectures "$arch" APT::Sandbox::User "$(id -un)" \
		Dir::State::lists "$PWD/apt/lists" Dir::State::status "$PWD/apt/status" Dir::Cache "$PWD/apt" >apt/conf
	export APT_CONFIG=$PWD/apt/conf
	apt-get -qq update || true
}

# unpack PACKAGE [TAR-OPTION...] extracts files of a Debian package that is not installed.
unpack() {
	local pkg=$1 dir rc=0
	shift
	need dpkg-deb:dpkg
	dir=$(mktemp -d "$cache/deb.XXXXXX")
	(
		cd "$dir"
		apt-get -qq download "$pkg" 2>/dev/null || { apt-get -qq update && apt-get -qq download "$pkg"; } >/dev/null 2>&1
	) && dpkg-deb --fsys-tarfile "$dir"/*.deb | tar -x "$@" || rc=$?
	rm -rf "$dir"
	[ $rc = 0 ] || die "cannot get $pkg: is this Debian with its repositories?"
}

# The guests need a statically linked busybox. The installed one may be dynamic, and Debian's two packages exclude each other.
busybox=$cache/busybox
get_busybox() {
	[ ! -x "$busybox" ] || return 0
	mkdir -p "$cache"
	unpack busybox-static -O --wildcards '*bin/busybox' >"$busybox.$$"
	chmod +x "$busybox.$$"
	mv "$busybox.$$" "$busybox"
}

# The name of the user-mode kernel contains a hash of the files that it is built from.
uml_kernel() { echo "$cache/linux-uml-$(cat "$here/build-uml.sh" "$here/uml.config" "$here/uml-clock.patch" | sha256sum | cut -c1-12)"; }

# memory_dir prints a directory for the guest's memory: with enough space, and not mounted noexec.
memory_dir() {
	local d
	for d in /dev/shm "${TMPDIR:-/tmp}" /var/tmp; do
		[ -w "$d" ] && [ "$(df -Pm "$d" | awk 'NR==2 {print $4}')" -gt "$mem" ] || continue
		case ,$(findmnt -nro OPTIONS -T "$d" 2>/dev/null), in *,noexec,*) continue ;; esac
		echo "$d"
		return
	done
	die "no directory has $mem MB for the guest's memory (/dev/shm, ${TMPDIR:-/tmp}, /var/tmp)"
}

# run_uml and run_qemu run the guest until it ends. Descriptors 3 and 4 are the command's output and error output.
run_uml() {
	local d dir in=null
	sed '/^$/q' /proc/cpuinfo >"$job/cpuinfo" # programs need the line "cpu MHz", which the guest's cpuinfo lacks
	for d in "${writable[@]}"; do echo "$d" >>"$job/rw"; done
	dir=$(memory_dir)
	[ "$(cat "$job/mode")" = run ] || in=fd:0
	export TMPDIR=$dir
	exec timeout --foreground -k 10 "$limit" "$(uml_kernel)" "mem=${mem}M" root=none rootfstype=hostfs rootflags=/ ro quiet loglevel=4 random.trust_cpu=on \
		panic=-1 init=/bin/bash con=null "con0=$in,fd:3" con1=null,fd:4 con2=null,fd:1 console=tty2 "JOB=$job" -- "$job/init-uml" >"$job/console" 2>&1
}

run_qemu() {
	local args=() i=0 d accel='tcg,thread=multi,tb-size=512' chardev=file,id=out,path=$job/out q=0
	for d in "${writable[@]}"; do
		echo "rw$i $d" >>"$job/rw"
		args+=(-virtfs "local,path=$d,mount_tag=rw$i,security_model=passthrough,multidevs=remap")
		i=$((i + 1))
	done
	[ -z "${RIG_NET:-}" ] || args+=(-netdev user,id=net,ipv6=off -device virtio-net-pci,netdev=net,romfile=)
	if [ -e "$boot/kvm" ]; then
		accel=kvm
	elif [ "$arch" = amd64 ]; then # the checksum instruction of SSE 4.2 is three times slower than the tables that Go uses without it; DPDK insists on SSE 4.2
		# shellcheck disable=SC2016 # the guest expands it
		echo 'export GODEBUG=cpu.sse42=off${GODEBUG:+,$GODEBUG}' >>"$job/env"
	fi
	[ "$(cat "$job/mode")" = run ] || chardev=stdio,id=out,signal=off,mux=off
	# qemu opens files by name, and would truncate files behind 3 and 4. So its output goes through pipes.
	mkfifo "$job/out" "$job/err"
	cat "$job/out" >&3 &
	cat "$job/err" >&4 &
	timeout --foreground -k 10 "$limit" "${emulator%:*}" \
		-M "$board" -accel "$accel" -cpu "$cpu" -smp "$(nproc)" -m "$mem" \
		-nodefaults -no-user-config -display none -no-reboot -kernel "$boot/vmlinux" -initrd "$boot/initrd.cpio" \
		-append "console=$console quiet loglevel=4 panic=-1 oops=panic mitigations=off nokaslr random.trust_cpu=on tsc=reliable no_timer_check cryptomgr.notests audit=0 apparmor=0 transparent_hugepage=always" \
		-chardev "file,id=con,path=$job/console" -serial chardev:con \
		-device virtio-serial-pci -chardev "$chardev" -device virtconsole,chardev=out \
		-chardev "file,id=err,path=$job/err" -device virtconsole,chardev=err \
		-virtfs "local,path=$root,mount_tag=root,security_model=passthrough,readonly=on,multidevs=remap" \
		-virtfs "local,path=$job,mount_tag=job,security_model=passthrough,multidevs=remap" \
		"${args[@]}" || q=$?
	: 1<>"$job/out" 1<>"$job/err" # ends a cat whose pipe qemu never opened
	wait
	return $q
}
