# Snapshots keep their bytes, their schedule and their bound, and hold nothing once they are gone. Clones stay apart.

store() {
	rfs quota set "$HERE" --size 1GiB
	mkdir run
	data 1M >run/large
	for name in kept moved removed later; do echo $name >run/$name; done
	setfacl -m u:12:r run/removed
	cp -r run "$LOCAL/first"
	rfs clone --local -r run clone
	rfs snapshot create --local . first
	overwrite run/large 5000
	mv run/moved run/there
	rm run/removed
	cp -r run "$LOCAL/second"
	rfs snapshot create --local . second
	rfs snapshot create "$HERE" --every 3650d --keep 3 --max-held 2GiB
	eventually has_scheduled
	rfs snapshot ls --local -0 >"$LOCAL/names"
}

has_scheduled() { json ls snapshot ls --local && [ "$(field ls ready | grep -c true)" = 3 ]; }

holds_nothing() { json none snapshot ls --local && [ "$(field none held_bytes)" = 0 ]; }

use() {
	rfs snapshot ls --local -0 | cmp - "$LOCAL/names"
	json ls snapshot ls --local
	is "$(field ls keep) $(field ls max_held_bytes | sed -n 1p)" "3 $((2 << 30))"
	if $CONNECTS; then json ls-by-key snapshot ls "$HERE"; fi
	json diff snapshot diff --local run first second
	is "$(rfs snapshot diff --local run first second | sort)" "modified run/large removed run/removed renamed run/moved -> run/there"

	overwrite run/large 600000
	rm run/later
	json create snapshot create --local . third
	diff -r clone "$LOCAL/first"
	overwrite clone/large 9
	json clone clone --local -r .snapshots/second/run again
	json restore snapshot restore --local --delete first run
	diff -r .snapshots/first/run "$LOCAL/first"
	rfs snapshot rm --local . first
	diff -r .snapshots/second/run "$LOCAL/second"

	rfs snapshot create --local . --every 0
	rfs snapshot ls --local -0 | xargs -0 rfs snapshot rm --local .
	eventually holds_nothing
	diff -r run "$LOCAL/first"
	diff -r again "$LOCAL/second"
	getfacl -n run/removed | grep user:12:r--
}
