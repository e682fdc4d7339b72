#!/usr/bin/env bash
# Gets Debian's kernel package for $RIG_GUEST (70 MB) and makes of it vmlinux and an initrd for the rig's qemu.
# Finds out once whether KVM boots it.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=scripts/rig/common.sh
. "$here/common.sh"
need "$emulator" rdma:iproute2 sysctl:procps xz:xz-utils cpio:cpio
mkdir -p "$boot"
cd "$boot"
exec 9>lock
flock 9
made=$(cat "$here/prepare-qemu.sh" "$here/init-qemu" | sha256sum)
[ "$(cat made 2>/dev/null)" != "$made" ] || exit 0
rm -rf initrd tree root apt
mkdir -p tree initrd/bin initrd/mods initrd/proc initrd/sys initrd/dev initrd/new

# make_root unpacks a small Debian.
make_root() {
	mkdir -p root/{proc,sys,dev,run,root}
	use_guest_apt
	apt-get -qq -y -d --no-install-recommends install bash dash coreutils util-linux mount hostname busybox-static \
		e2fsprogs findutils grep mawk tar rsync >/dev/null
	for deb in apt/archives/*.deb; do dpkg-deb -x "$deb" root; done
	mkdir -p root/{,var/}tmp && chmod 1777 root/{,var/}tmp
	ln -s busybox root/bin/ip
	ln -s mawk root/usr/bin/awk
	busybox=root/bin/busybox
}

if [ "$root" = / ]; then
	apt-get -qq update >/dev/null 2>&1 || true
	get_busybox
else
	make_root
fi
# The number in the package's name moves with the ABI: ask for it.
pkg=$(apt-cache depends "$image" 2>/dev/null | awk '/Depends: linux-image-/ && !n++ {print $2}')
[ -n "$pkg" ] || die "no package $image: is this Debian 12 with its repositories?"
# In load order: what a module needs stands before it. A kernel has some of them built in.
mods="virtio_ring virtio virtio_pci_modern_dev virtio_pci_legacy_dev virtio_pci virtio_console
netfs fscache 9pnet 9pnet_virtio 9p overlay fuse crc32_generic crc32c_generic libcrc32c failover net_failover dimlib virtio_net
loop crc16 mbcache jbd2 ext4"
[ "$guest" != 6.1 ] || mods+=" veth dummy sch_netem udp_tunnel ip6_udp_tunnel ib_core ib_uverbs configfs ib_cm iw_cm rdma_cm rdma_ucm rdma_rxe"
unpack "$pkg" -C tree
z=$(echo tree/boot/vmlinu*)
cp "$z" vmlinux
if [ "$arch" = amd64 ]; then
	# The ELF out of the bzImage: booted by PVH it need not unpack itself, which takes 7 s under emulation.
	word() { od -An -t "u$2" -j "$1" -N "$2" "$z" | tr -d ' '; }
	off=$((($(word $((0x1f1)) 1) + 1) * 512 + $(word $((0x248)) 4)))
	if xz -dc --single-stream < <(tail -c +$((off + 1)) "$z") >tree/elf 2>/dev/null; then mv tree/elf vmlinux; fi
fi
cp "$busybox" initrd/bin/busybox
for m in $mods; do
	file=$(find tree -name "$m.ko*")
	[ -n "$file" ] || continue
	xz -dcf "$file" >"initrd/mods/$m.ko"
	[ "$m" = rdma_rxe ] || echo "$m"
done >initrd/mods/order
cp "$here/init-qemu" initrd/init
chmod +x initrd/init
(cd initrd && find . | cpio -o -H newc --quiet) >initrd.cpio # not packed: to unpack costs more than to read
rm -rf tree initrd apt kvm
if [ "$arch" = amd64 ] && [ -w /dev/kvm ] && timeout 20 qemu-system-x86_64 -M pc -accel kvm -cpu max -m 256 -nodefaults -display none -no-reboot \
	-kernel vmlinux -append 'console=ttyS0 panic=-1' -serial file:kvm.log </dev/null >/dev/null 2>&1 && grep -q 'Unable to mount root' kvm.log; then
	touch kvm
fi
rm -f kvm.log
echo "$made" >made
note "made $boot of $pkg ($([ -e kvm ] && echo KVM || echo emulated))"
