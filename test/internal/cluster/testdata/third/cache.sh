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

use() {
	$CONNECTS || return 0
	overwrite changed 7
	mount_with_cache
	cmp same "$cached/same"
	json status cache status "$cached"
	is "$(field status hit_bytes) $(field status missed_bytes)" "$((2 << 20)) 0"
	cmp changed "$cached/changed"
	json warm cache warm "$cached/same"
}
