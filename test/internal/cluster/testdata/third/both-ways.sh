# The states of a sync tell removed files from new ones. The release then reads the states that the trial has written.

store() {
	mkdir -p side/deep "$LOCAL/side"
	for name in deep/removed-here removed-there changed conflict later; do echo $name >side/$name; done
	rfs sync --both-ways side "$LOCAL/side"
	rm side/deep/removed-here "$LOCAL/side/removed-there"
}

use() {
	echo there | tee "$LOCAL"/side/{changed,conflict,new}
	echo here >side/conflict
	json sync sync --both-ways side "$LOCAL/side"
	diff -r -x '.rfs-sync*' side "$LOCAL/side"
	is "$(cd side && find ./* ! -name '*.conflict-*')" "./changed ./conflict ./deep ./later ./new"
	is "$(cat side/changed && sort side/conflict*)" "there here there"

	rm "$LOCAL/side/later"
	"$RELEASED/rfs" sync --both-ways side "$LOCAL/side"
	[ ! -e side/later ]
}
