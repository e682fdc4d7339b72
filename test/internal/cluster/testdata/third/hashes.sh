# A tree keeps its hash. The recorded hashes spare the reading, and end with a change.

store() {
	mkdir -p tree/deep
	data 1500K >tree/large
	echo small >tree/deep/small
	ln -s large tree/link
	cp -a tree "$LOCAL/"
	eventually is_recorded
	field hash hash | xargs >"$LOCAL/hash"
}

is_recorded() { json hash hash tree && [ "$(field hash bytes_read)" = 0 ]; }

use() {
	if $RESTORED; then eventually is_recorded; else is_recorded; fi # a restore voids the hashes
	json local hash "$LOCAL/tree"
	is "$(field hash hash)" "$(cat "$LOCAL/hash")"
	is "$(field local hash)" "$(cat "$LOCAL/hash")"
	if $CONNECTS; then rfs diff ":$HERE/tree" "$LOCAL/tree"; fi
	overwrite tree/deep/small 0
	exits 1 json diff diff tree "$LOCAL/tree"
	is "$(field diff path)" deep/small
}
