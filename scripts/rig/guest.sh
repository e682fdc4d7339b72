# Runs in the guest, chrooted into the host's file system, as PID 1.
cd / || exit
. /run/job/env
ulimit -l unlimited
ulimit -n 65536
end() {
	dmesg >/run/job/dmesg 2>/dev/null
	echo "$1" >/run/job/rc
	sync & # waits for ever if the command has left a mount that hangs
	sleep 20 &
	wait -n
	/run/job/busybox poweroff -n -f
}
out=/dev/hvc0 err=/dev/hvc1
[ "$(uname -m)" != ppc64le ] || out=/dev/hvc1 err=/dev/hvc2 # its console comes first
stty -F $err raw -echo -opost 2>/dev/null
if [ "$(cat /run/job/mode)" = shell ]; then
	exec <$out >$out 2>&1
else
	stty -F $out raw -echo -opost 2>/dev/null
	exec </dev/null >$out 2>$err
fi
hostname rfs-rig
# On a busy machine the kernel may measure the processor's counter several times too slow. Then time passes faster
# in the guest than outside, and timeouts come too early. The host sets the time of new files, which shows the error.
if [ "$RFS_RIG" = qemu ] && [ "$(uname -m)" = x86_64 ]; then
	: >/run/job/before
	from=$(date +%s%3N)
	sleep 0.3
	to=$(date +%s%3N)
	: >/run/job/after
	outside=$(($(date -r /run/job/after +%s%3N) - $(date -r /run/job/before +%s%3N)))
	[ $((to - from)) -le $((outside + outside / 10)) ] || echo hpet >/sys/devices/system/clocksource/clocksource0/current_clocksource
fi
ip link set lo up
if [ -n "${RIG_NET:-}" ]; then
	ip address add 10.0.2.15/24 dev eth0 && ip link set eth0 up
elif [ "${RIG_GUEST:-6.1}" = 6.1 ] && ! . /run/job/net.sh; then
	echo "rig: no soft-RoCE device in the guest" >&2
	end 125
fi
cd "$(cat /run/job/cwd)" || end 125
(eval "$(cat /run/job/cmd)")
end $?
