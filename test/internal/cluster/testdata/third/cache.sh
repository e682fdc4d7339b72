# A mount reads from the cache that a mount of the release has filled, except a file that has changed since.

mount_with_cache() {
	mkdir -p "$LOCAL"/{cache,mnt}
	rfs mount --background -o "cache_dir=$LOCAL/cache,cache_size=1G" "$LOCAL/mnt"
	trap 'eventually rfs umount "$LOCAL/mnt"' EXIT
	cached=$LOCAL/mnt$HERE
}

store() {
	$CONNECTS || return 0
	data 2M | tee same >changed
	mount_with_cache
	eventually rfs cache warm "$cached"
}

# all_hits reads a file, and fails unless the cache has served all of it. Reads bypass the cache while the answer to a
# heartbeat is late, and then count neither as hits nor as misses.
all_hits() {
	local before=$hits
	dd if="$cached/same" iflag=nocache count=0 status=none && cmp same "$cached/same" &&
		json status cache status "$cached" || exit 1
	is "$(field status missed_bytes)" 0
	hits=$(field status hit_bytes)
	[ $((hits - before)) = $((2 << 20)) ]
}

use() {
	$CONNECTS || return 0
	overwrite changed 7
	mount_with_cache
	if $RESTORED; then # that makes all pieces invalid
		diff -r . "$cached"
		return
	fi
	hits=0
	eventually all_hits
	cmp changed "$cached/changed"
	eventually json warm cache warm "$cached/same"
}
