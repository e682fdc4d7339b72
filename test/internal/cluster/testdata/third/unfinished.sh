# A sync goes on within the file at which the release has stopped, copies nothing twice, and leaves no part behind.

store() {
	mkdir "$LOCAL/source"
	ln "$DATA" "$LOCAL/source/large"
	echo small >"$LOCAL/source/small"
	eventually stop_within
}

# stop_within fails if the limit has ended the copy before its first piece was written.
stop_within() {
	exits 1 prlimit --fsize=$((8 << 20)) rfs sync "$LOCAL/source/" copy
	cmp -n 4M copy/.rfs-sync-* "$DATA"
}

use() {
	json sync sync "$LOCAL/source/" copy
	diff -r "$LOCAL/source" copy
	is "$(field sync created) $(field sync replaced)" "1 0"
	[ "$(field sync bytes_copied)" -le $((5 << 20)) ]
}
