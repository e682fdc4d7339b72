# Put, get and staging know the release's finished copies, and complete its others. A stage-in clones from its stock.

job=stories-copies-$TRIAL

store() {
	$CONNECTS || return 0
	mkdir -p "$LOCAL"/{source/deep,got}
	{ echo "$TRIAL" && data 300K; } >"$LOCAL/source/large"
	echo small >"$LOCAL/source/deep/small"
	rfs put -r "$LOCAL/source" "$HERE"
	rfs get -r "$HERE/source" "$LOCAL/got"
	rfs job create "$job" --owner 0:0 --size 1GiB --ttl 3d
	rfs job stage-in "$job" "$LOCAL/source" in
	exits 1 prlimit --fsize=200000 rfs job stage-out "$job" in "$LOCAL/out" --manifest "$LOCAL/manifest.json"
}

use() {
	$CONNECTS || return 0
	json put put -r "$LOCAL/source" "$HERE"
	json get get -r "$HERE/source" "$LOCAL/got"
	json out job stage-out "$job" in "$LOCAL/out" --manifest "$LOCAL/manifest.json"
	is "$(field put same) $(field get same) $(field out same)" "2 2 1"
	diff -r "$LOCAL/source" "$LOCAL/out"
	is "$(find "$LOCAL" -name '*.part-*')" ""
	rfs rm -r "/jobs/$job/in"
	json in job stage-in "$job" "$LOCAL/source" again
	$RESTORED || [ "$(field in cloned_bytes)" -gt $((300 << 10)) ] # a restore empties the stock
	rfs diff "$LOCAL/source" ":/jobs/$job/again"
	rfs job end "$job"
}
