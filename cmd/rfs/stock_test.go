package main

import (
	"net/http/httptest"
	"testing"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
)

// stockScript has jobs of the users 1234 and 99 stage a data set in: by root, on a mount of all, and on a mount of one job.
const stockScript = `
trap 'cd /; umount -l /mnt/all /mnt/job 2> /dev/null || true' EXIT
admin --key-file "$CLIENT_KEY" mount -o log=/mnt/all.log,entry_timeout=60 --background all
mkdir -p in/many in/read-only; seq 200000 > in/big; for i in {1..9}; do echo $i > in/many/$i; done
echo secret > in/read-only/f; ln in/big in/hard; : > in/empty; echo x | dd of=in/holes bs=1M seek=1 status=none
chown -R 1234:1234 in; chmod 664 in/many/1; chmod 444 in/read-only/f; chmod 555 in/read-only; touch -d 2001-02-03 in/big
chgrp 5001 in/many/6; setfattr -n user.k -v v in/many/7; setfacl -m u:7:r in/many/8; chmod 4755 in/many/9
admin job create 1 --owner 1234:1234; admin job create 2 --owner 1234:1234; admin job create 9 --owner 99:99
listing() { (cd $1; find . -printf '%p %m %n %T@\n' | sort; getfattr -d -m - many/[78]); }
same() { diff -r in $1; diff <(listing in) <(listing $1); }
stage() { as env RFS_JOB_DIR=/mnt/all/jobs/$1 /mnt/rfs job stage-in "$@"; }
stageOther() { setpriv --reuid 99 --regid 99 --clear-groups env RFS_JOB_DIR=/mnt/all/jobs/9 /mnt/rfs job stage-in 9 "$@" --json; }

says 2 '*say how long*' admin stock set
says 1 '*takes a member*' admin --key-file "$CLIENT_KEY" stock set --keep 1d
says 0 '*"keep_seconds": 86400, "kept_files": 0,*' admin stock set --keep 1d --json

# The first job changes its copy and ends. The second gets the data set as it was, through a mount that root has taken out of the tree.
says 0 '13 files, 2.23 MiB in +([0-9.])?(m)s' stage 1 in data
same all/jobs/1/data
says 0 '*"bytes_read": 0 *' user hash --json all/jobs/1/data
as sh -c 'cd all/jobs/1/data; echo changed | dd of=big conv=notrunc status=none; echo changed > many/2'
admin job end 1
says 0 '13 files, * 12 with 2.23 MiB are clones' admin job stage-in 2 /mnt/in data --manifest /mnt/all/jobs/2/manifest
same all/jobs/2/data
grep -q "\"path\":\"big\",.*$(sha256sum in/big | cut -c -64)" all/jobs/2/manifest
says 0 '*for 1 day*Kept now: 12 files, 2.23 MiB.' admin stock show

# A changed source is copied, also with its old size and mtime. A clone replaces an older file.
cp -p in/many/3 three; echo X > in/many/3; touch -r three in/many/3
admin --key-file "$CLIENT_KEY" mount -o log=/mnt/job.log --job 2 --background job
says 0 '*"cloned": 11,*' as env RFS_JOB_DIR=/mnt/job SLURM_JOB_ID=2 /mnt/rfs job stage-in 2 in again --json
same job/again
as sh -c 'echo changed >> job/again/many/4'
says 0 '*"same": 12,*"cloned": 1,*' stage 2 in again --json
same job/again
says 0 '*"cloned": 0,*' stage 2 in fresh --no-clone --json

# More files than a batch has, with more names than a message takes.
mkdir wide; for i in {1..70}; do echo 1 > wide/$(printf %0250d $i); done
says 0 '*"cloned": 70,*' stage 2 wide wide --json
diff -r wide all/jobs/2/wide

# Shares, and a quota that has no room for the large files.
says 0 '*6 with*other processes*' stage 2 in shared --share 1/2
says 0 '*6 with*clones' stage 2 in shared --share 2/2
same all/jobs/2/shared
says 0 '1234 5001' stat -c %g all/jobs/2/shared/many/[56]
admin job create small --owner 1234:1234 --size 1MiB
says 1 '*10 with * big: disk quota exceeded*' stage small in data

# Of three stagings at once, one writes each file.
mkdir new; seq 300000 > new/a; for i in {1..9}; do echo new $i > new/$i; done
for to in x y z; do stage 2 new $to --json > $to.json & done; wait
says 0 20 awk '/"cloned":/ { sum += $2 } END { print sum }' [xyz].json
for to in x y z; do diff -r new all/jobs/2/$to; done

# Objects are downloaded and hashed. A link among them goes the plain way.
as ln -s a all/jobs/2/x/link
says 0 '*' as env RFS_JOB_DIR=/mnt/all/jobs/2 /mnt/rfs job stage-out 2 x s3://bucket/new --manifest all/jobs/2/manifest
says 0 '*"cloned": 10,*' stage 2 s3://bucket/new objects --json
diff -r --no-dereference all/jobs/2/{x,objects}

# Another user gets nothing of all that, but what is public. A forged attribute counts for nothing.
mkdir all/pub; cp -r in/big in/many all/pub; chmod 600 all/pub/many/5; tr 1 2 < new/a > all/pub/forged
setfattr -n user.rfs.sha256 -v "$(sha256sum new/a | cut -c -64) $(stat -c '%s %.9Y' all/pub/forged | tr -d .)" all/pub/forged
find all/pub -type f -exec /mnt/rfs wait --local {} + > /dev/null
says 1 '*open it first*' admin stock public /jobs/2
says 0 '/pub is public: 10 files, *left out: 1 name *' admin stock public /pub
says 0 '*"cloned": 9,*' stageOther in data
says 0 '*"cloned": 0,*' stageOther new new
diff -r in all/jobs/9/data; diff -r new all/jobs/9/new
says 0 'Staged files are not kept*Public: /pub' admin stock set --keep 0
says 0 '!(*Public*)' admin stock private /pub
rm -r all/jobs/9/data
until admin stock show --json | grep -q '"kept_files": 0'; do sleep 0.5; done
says 0 '*"cloned": 0,*' stageOther in data
same all/jobs/2/shared
admin fsck
`

func TestStageInClonesWhatTheClusterHas(t *testing.T) {
	backend := s3mem.New()
	if err := backend.CreateBucket("bucket"); err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(gofakes3.New(backend).Server())
	defer server.Close()
	runAsUsers(t, "export AWS_ENDPOINT_URL="+server.URL+" AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret AWS_REGION=us-east-1 HOME=/mnt"+stockScript)
}
