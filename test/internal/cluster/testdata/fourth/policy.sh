# A policy still bounds the snapshots of an account, and protects them from users.

store() {
	$CONNECTS || return 0
	rfs quota set "$HERE"
	echo kept >file
	rfs snapshot create --local . first
	rfs policy set "$HERE" --max-snapshots 1 --protect
}

use() {
	$CONNECTS || return 0
	json show policy show --local .
	is "$(field show max_snapshots) $(field show protect)" "1 true"
	exits 1 rfs snapshot create --local . second
	exits 1 rfs snapshot rm --local . first
	is "$(cat .snapshots/*/file)" kept
	rfs policy set "$HERE" --reset
	rfs snapshot rm --local . first
}
