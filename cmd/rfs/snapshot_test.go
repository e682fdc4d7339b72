package main

import "testing"

// snapshotScript has the user 1234 change a tree on one mount and bring it back on another, and then the admin with a key.
const snapshotScript = `
trap 'cd /; umount -l /mnt/one /mnt/two /mnt/then 2> /dev/null || true' EXIT
mkdir one two then out; chmod 777 out
for m in one two; do admin --key-file "$CLIENT_KEY" mount -o log=/mnt/$m.log --background $m; done
admin job create 1 --owner 1234:1234 --size 100MiB > /dev/null; cd two/jobs/1
there() { (cd /mnt/one/jobs/1; as sh -ec "$1"; sync .); }
facts() { (cd "$1"; find . -printf '%p %y %m %U %G %T@ %l\n' ! -type d -printf '%p %n %s\n' | sort; find . -type f | sort | xargs -d '\n' md5sum; getfattr -hd big ro); }
same() { [[ $(facts "$1") == "$before" ]] || { diff <(facts "$1") - <<< "$before"; exit 1; }; }
there 'mkdir -p run/ro run/a/b; cd run; seq 100000 > big; ln big hard; ln -s big link; mkfifo pipe; echo 1 | tee ro/f a/b/f same mode "$(printf "x\377")" > /dev/null
	truncate -s 3M holes; echo x | dd of=holes bs=1M seek=1 conv=notrunc status=none; setfattr -n user.k -v v big ro; chgrp 5001 big; chmod 440 big; chmod 555 ro'
before=$(facts run)

says 1 '*no quota of its own*' user snapshot create run
says 1 '*only the owner*' user snapshot create /mnt/two
says 0 s1 user snapshot create . s1
says 1 '*has a snapshot "s1" already' user snapshot create . s1
says 0 'snapshot of . time files size made s1 20* by hand *' user snapshot ls run/big
says 1 '*it is in a snapshot*' user snapshot restore s1 .snapshots/s1/run
says 1 '*Read-only*' as rm .snapshots/s1/run/same
says 0 's1 *' user __complete --timeout=1m snapshot diff run ''

says 1 '*give -r*' user clone run copy
says 1 '*same file*' user clone run/link run
says 1 '*destination is inside it*' user clone -r run run/a
says 1 '*/mnt/out is not on a mount of rfs*' user clone run/big /mnt/out
says 0 'run: 14 names, 3.56 MiB cloned' user clone -r run copy; same copy
says 0 '*"names": 14*' admin clone -r /jobs/1/.snapshots/s1/run /by-key --json; same /mnt/one/by-key
(( $(stat -c %b copy/holes) < 6144 && $(stat -c %b /mnt/one/by-key/holes) < 6144 ))

damage='cd run; chmod u+w big ro; echo more >> big; rm -r ro/f a link; chmod 555 ro; mv pipe moved; chmod 600 mode; mkdir new; touch new/f
	cp -p same new/t; echo 2 > same; touch -r new/t same'
there "$damage"; inode=$(stat -c %i run/holes run/mode)
says 0 'removed run/a/ removed run/a/b/ removed run/a/b/f modified run/hard removed run/link attributes run/mode renamed run/pipe -> run/moved added run/new/ *removed run/ro/f modified run/same' user snapshot diff run s1
says 4 '*no snapshot "s2"*lists them' admin snapshot diff /jobs/1 s2
says 4 '*no snapshot from before 2001-02-03 04:05:00*' user snapshot restore --as-of '2001-02-03 4:05' run
says 2 '*NAME or --as-of, not both' user snapshot restore --as-of now s1 run
says 4 '*"s1" does not have it*' user snapshot restore s1 run/new
says 0 'create run/a/ create run/a/b/ create run/a/b/f run/a/b/f: 3 names, 2 B restored from s1' user snapshot restore -l s1 run/a/b/f
says 0 '*remove run/new/ replace run/big *attributes run/mode *7 names, * to be restored from s1; 4 names to be removed' user snapshot restore --as-of now --delete -n run
says 0 'run: 7 names, * restored from s1; 2 names kept*' user snapshot restore s1 run
says 0 'run: 0 names, 0 B restored from s1; 4 names removed' user snapshot restore s1 --delete run
same run; [[ $(stat -c %i run/holes run/mode) == "$inode" ]]

there "$damage"; mkdir run/new/own; admin quota set /jobs/1/run/new/own; touch run/new/own/f; chown 1234 run/new/own
says 0 '*restored from s1; 3 names removed; 1 name kept*' admin snapshot restore s1 --delete /jobs/1/run
says 0 '*run/new/own is a directory with its own quota, which the snapshot lacks: passed over run: 0 names, 0 B restored from s1; 1 name kept*' user snapshot restore s1 --delete run
rm run/new/own/f; rmdir run/new/own run/new; touch -r .snapshots/s1/run run; same run
there 'chmod 600 run/a/b/f run/a/b run/a'
says 0 'run/a/: 3 names, 0 B restored from s1' user snapshot restore s1 run/a/; same run
there 'ln run/mode second; rm second; /mnt/rfs snapshot create . linked > /dev/null; chmod 600 run/mode'
says 0 'attributes run/mode' user snapshot diff run linked
says 0 '' user snapshot diff run/a linked
there 'truncate -s 90M run/holes; /mnt/rfs snapshot create . full > /dev/null; touch run/holes'
says 1 '*run/holes: the quota has no room*remove that first*' user snapshot restore full run/holes
user snapshot rm . full linked > /dev/null; user snapshot restore s1 run > /dev/null
rm run/a/b/f run/same; chown 0 run/a/b
says 1 '*rfs: run/a/b/f: permission denied*run: 1 name, 2 B restored*1 name failed' user snapshot restore s1 run

says 1 '*no snapshot "s2"*' admin mount --job 1 -o snapshot=s2,log=/mnt/then.log --background /mnt/then
admin --key-file "$CLIENT_KEY" mount --job 1 --as-of 0s -o rw,log=/mnt/then.log --background /mnt/then
same /mnt/then/run; says 1 '*Read-only*' touch /mnt/then/x; df /mnt/then | grep -q @s1; umount /mnt/then

stage=(job stage-out 1 --snapshot)
says 0 '* files, *' as env RFS_JOB_DIR="$PWD" /mnt/rfs "${stage[@]}" copy /mnt/out/user; same /mnt/out/user
says 0 '* files, *' admin "${stage[@]}" copy /mnt/out/admin; cmp copy/big /mnt/out/admin/big
says 4 '*/.snapshots/stage-out-*/nope*' as env RFS_JOB_DIR="$PWD" /mnt/rfs "${stage[@]}" nope /mnt/out/user
ln -s "$PWD/copy" latest; says 2 '*leads from latest to the present*' as env RFS_JOB_DIR="$PWD" /mnt/rfs "${stage[@]}" latest /mnt/out/user
says 2 '*another moment*' admin "${stage[@]}" copy /mnt/out/admin --share 1/2
says 0 '.: 1 snapshot removed' eval 'user snapshot ls -0 | as xargs -0 /mnt/rfs snapshot rm .'
says 0 '*"snapshots": [[]]*' admin snapshot ls /jobs/1 --json

says 2 '*needs both flags*' user snapshot create . --every 1h
says 0 'The schedule makes a snapshot every 7300 days, and keeps the last 3.*Above 100 MiB*' user snapshot create . --every 7300d --keep 3
says 0 'The schedule*last 3.*Above 50.0 MiB*' user snapshot create . --max-held 50MiB
says 0 'No schedule*Above 50.0 MiB*' user snapshot create . --every 0
says 1 '*only an admin*' user snapshot create . --max-held 1TiB

cd /mnt/two; truncate -s 1T vast; echo x >> vast; admin snapshot create / s > /dev/null; chmod 600 vast
says 0 'attributes /vast *' admin snapshot restore -l s /vast
`

func TestUsersSnapshotCloneAndRestore(t *testing.T) { runAsUsers(t, snapshotScript) }
