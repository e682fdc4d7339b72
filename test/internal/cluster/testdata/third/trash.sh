# The trash gives back a tree and a replaced file, and its settings and those of the purge stay.

describe() { find run -type f -printf '%p %n %m %U:%G %T@\n' -o -printf '%p %m %l\n' | sort && getfattr -d run/deep/small; }

store() {
	rfs quota set "$HERE"
	rfs trash set "$HERE" --keep 3d
	rfs purge set "$HERE" --older 60d --warn 7d --exempt '*.keep' --exempt /software --exempt-user 12
	mkdir -p run/deep software
	data 300K >run/large
	echo small >run/deep/small
	setfattr -n user.key -v value run/deep/small
	chown 12:34 run/large
	ln run/large run/deep/linked
	ln -s deep/small run/link
	describe >"$LOCAL/tree"
	for name in input new junk a.keep software/tool; do echo $name >$name; done
	rm -r run junk
	mv new input
	rfs trash ls --local -0 >"$LOCAL/names"
}

use() {
	rfs trash ls --local -0 | cmp - "$LOCAL/names"
	json ls trash ls --local --since 1d
	json show trash show --local
	is "$(field show keep_seconds) $(field show older_seconds)" "$((3 * 86400)) $((60 * 86400))"
	json purge purge ls --local --within 90d
	is "$(field purge path)" ./input
	if $CONNECTS; then json ls-by-key trash ls "$HERE"; fi

	json restore trash restore --local run
	describe | diff - "$LOCAL/tree"
	data 300K | cmp - run/large
	mv input new
	rfs trash restore --local input
	is "$(cat input run/link)" "input small"
	rm -r run
	rfs trash restore --local run --since 1h
	describe | diff - "$LOCAL/tree"

	json find find --local run --name 'sm*' --newer 1d
	is "$(field find path)" run/deep/small
	json du du --local run
	json du-by-user du --local --by user run
	json stat stat --local run/large
	json quota quota ls --local .
	rfs trash set --local . --keep 4d
	json empty trash empty --local .
	is "$(field empty names)" 1
}
