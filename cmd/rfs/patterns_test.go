package main

import "testing"

// patternsScript gives patterns and times to each command that takes them. Packages exclude and when test their syntax.
const patternsScript = `
trap 'cd /; umount -l /mnt/all' EXIT
admin mount -o log=/mnt/all.log --background all
mkdir -p all/p/{out/a,run7} src/out; ln -s out all/p/latest; echo 1 | tee src/f all/p/{f,out/a/r.h5,run7/r} > /dev/null
admin quota set /p; admin trash set /p --keep 3months; admin ls /p /p/out/a /p/run7 > /dev/null

says 0 /p/run7 admin find /p --name 'run[[:digit:]]'
says 0 /p/run7 admin find /p --name '[]r]un[![:alpha:]-]'
purge=(admin purge set /p --older 3d --dry-run)
says 0 '* /p/f /p: 1 name, *' "${purge[@]}" --exempt '/out/**.h5' --exempt 'run[[:digit:]]' --exempt latest/
says 0 '* /p/f /p: 1 name, *' "${purge[@]}" --exempt a/r.h5 --exempt 'run7/***' --exempt '**/latest'
says 0 '*spares nothing now, since /p/mnt does not exist*' "${purge[@]}" --exempt /mnt/all/p/out
says 0 '*/p/latest is a symbolic link*' "${purge[@]}" --exempt /latest/a
for bad in 'out ' '' / ../p/out; do says 2 'rfs: --exempt *' admin purge set /p --older 3d --exempt "$bad"; done

printf '# results\r\nrun7 \r\n' > list
says 2 '*list:2: "run7 ": it matches only names with that blank*' admin sync --delete --exclude-from list src/ all/p
says 1 'rfs: warning: *list:2: *' admin diff --exclude-from list src all/p
says 0 'rfs: warning: */dev/null: the file has no pattern' admin diff --exclude-from /dev/null src src
says 2 '*write /run7, or ./mnt/all/p/run7 if*' admin sync --delete --exclude /mnt/all/p/run7 src/ all/p
says 0 '*paths begin with /src, since*' admin sync -n --exclude /out src all/p
admin sync --delete --exclude-from - src/ all/p <<< $'/out/**.h5\nrun[[:digit:]]*'
says 0 '1 1' cat all/p/out/a/r.h5 all/p/run7/r

admin rm /p/run7/r
removed=$(admin trash ls /p/run7 2> /dev/null | cut -c -19)
for since in "$removed" yesterday 3months; do says 0 '*: 1 name, *' admin trash ls /p/run7 --since "$since" --timeout 1min; done
for none in --since=0 --since=0d --before=@0 --before=1970-01-01 "--before=$removed"; do
	says 0 '*: 0 names, *' admin trash empty /p/run7 "$none"
done
says 2 '*would free everything*' admin trash empty /p --before 0d
says 0 '' admin find /p --newer 0
for zero in 0 0d '0 days ago'; do says 2 '*would list every file*' admin find /p --older "$zero"; done
says 2 '*write min or months*' admin purge set /p --older 3M
`

func TestPatternsAndTimesInCommands(t *testing.T) { runAsUsers(t, patternsScript) }
