# Borders keep their files and their groups, and a quota and a trash reach across them.

describe() { find . -mindepth 1 -printf '%p %i %n %m %U:%G %T@\n' | sort; }

# is_refused MESSAGE COMMAND...
is_refused() { ! "${@:2}" 2>"$LOCAL/error" && grep "$1" "$LOCAL/error"; }

store() {
	rfs quota set "$HERE" --size 64MiB
	rfs trash set "$HERE" --keep 3d
	rfs mkdir --group 1 "$HERE/one"
	rfs mkdir --group 2 "$HERE/two" "$HERE/one/inner" "$HERE/one/empty"
	for top in one two one/inner; do
		data 300K >$top/large
		echo $top | tee $top/small >$top/removed
		sync $top/* $top
		rm $top/removed
	done
	sync one two one/inner
	describe >"$LOCAL/tree"
}

use() {
	describe | diff - "$LOCAL/tree"
	json stat stat --local one/inner
	is "$(field stat metadata_group)" 2
	json quota quota ls --local .
	json trash trash ls --local
	is_refused cross-device ln one/small two/link
	is_refused cross-device ln one/small one/inner/link
	for top in one two one/inner; do
		data 300K | cmp - $top/large
		rfs trash restore --local $top/removed
		is "$(cat $top/small $top/removed)" "$top $top"
		is_refused 'quota exceeded' truncate -s 1G $top/large
	done
	mv one/inner one/renamed
	is "$(cat one/renamed/small)" one/inner
	rmdir one/empty
}
