# A watch goes on at a cursor of the release, and misses neither the changes of that time nor later ones.

# next prints the change after the cursor, and moves the cursor.
next() {
	json watch watch --local -q -r --once -e create,moved_to,delete --for 3m --since "$(cat "$LOCAL/cursor")" .
	field watch cursor | xargs >"$LOCAL/cursor"
	field watch path
}

# begin fails until the leader has given all inodes their names, which it does after the upgrade from version 2.
begin() { rfs watch --local -r --for 200ms . 2>&1 | grep -oP 'established. Cursor: \K\S+' >"$LOCAL/cursor"; }

store() {
	rfs quota set "$HERE"
	eventually begin
	mkdir out
	echo result >out/part
	sync out
	mv out/part out/result
	is "$(next)" ./out
}

use() {
	touch later
	is "$(next && next && next)" "./out/part ./out/result ./later"
	rfs wait --local out/result --for 3m
}
