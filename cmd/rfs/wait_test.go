package main

import "testing"

// waitScript has a user without a key wait on one mount for files of another. Package subtree tests more ways to them.
const waitScript = `
trap 'cd /; umount -l /mnt/one /mnt/two 2> /dev/null || true' EXIT
mkdir one two
for m in one two; do admin --key-file "$CLIENT_KEY" mount -o log=/mnt/$m.log --background $m; done
mkdir -p one/p/{out,s1,s2,closed}; chmod 700 one/p/closed; echo 1 > one/p/s2/r
ln -s /mnt/two/p/s1 latest; ln -s loop one/p/loop; ln -s closed/f one/p/secret; ln -s ../g one/p/out/link
user wait latest/r & relinked=$!
(cd two/p/s1; user wait ../out/r) & rotated=$!
exec 3> one/p/g
says 4 '*not there and closed after*' user wait two/p/out/link --for 300ms
says 4 '*not there and closed after*' admin wait /p/out/link --for 300ms
exec 3>&-
admin wait /p/out/link
says 1 '*too many levels of symbolic links*' user wait two/p/loop
says 1 '*permission denied*' user wait two/p/secret
ln -s g/ one/p/slash; ln -s s2 one/p/dir; user wait two/p/s2/; user wait two/p/dir/
for file in g/x g/ g/. out/link/ slash; do
	says 1 '*not a directory*' user wait two/p/$file
	says 1 '*not a directory*' admin wait :/p/$file
done
says 1 '*not on a mount of rfs*' user wait /etc/none
kill -0 $relinked; kill -0 $rotated
ln -sfn /mnt/two/p/s2 latest; mv one/p/out one/p/old; mkdir one/p/out; echo 1 > one/p/out/r
wait $relinked; wait $rotated
`

func TestWaitFollowsPaths(t *testing.T) { runAsUsers(t, waitScript) }
