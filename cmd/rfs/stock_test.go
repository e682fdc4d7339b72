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
mkdir -p in/many in/read-only; seq 500000 > in/big; for i in {1..70}; do echo $i > in/many/$i; done
echo secret > in/read-only/f; ln in/big in/hard; : > in/empty; echo x | dd of=in/holes bs=1M seek=3 status=none
chown -R 1234:1234 in; chmod 664 in/many/1; chmod 444 in/read-only/f; chmod 555 in/read-only; touch -d 2001-02-03 in/big
chgrp 5001 in/many/6; setfattr -n user.k -v v in/many/7; setfacl -m u:7:r in/many/8; chmod 4755 in/many/9
for job in 1 2 3 4 5 6 7 8; do admin job create $job --owner 1234:1234; done
for job in 91 92 93; do admin job create $job --owner 99:99; done
listing() { (cd $1; find . -printf '%p %m %n %T@\n' | sort; getfattr -d -m - many/[78]); }
same() { diff -r in $1; diff <(listing in) <(listing $1); }
inJob() { as env RFS_JOB_DIR=/mnt/all/jobs/$1 /mnt/rfs job stage-in $1 /mnt/in data "${@:2}"; }
end() { admin job end $1; while admin job ls | grep -q "^$1 "; do :; done; }

says 0 'Staged files are not kept*' admin stock show
says 2 '*say how long*' admin stock set
says 1 '*takes a member*' admin --key-file "$CLIENT_KEY" stock set --keep 1d
says 0 '*"keep_seconds": 86400, "kept_files": 0,*' admin stock set --keep 1d --json

# The first job changes its copy and ends. The second gets the data set as it was, through a mount that root has taken out of the tree.
says 0 '74 files, 6.23 MiB in +([0-9.])?(m)s' inJob 1
same all/jobs/1/data
says 0 '*"bytes_read": 0 *' user hash --json all/jobs/1/data
as sh -c 'cd all/jobs/1/data; echo changed | dd of=big conv=notrunc status=none; echo changed > many/2'
end 1
says 0 '74 files, * 73 with 6.23 MiB are clones' admin job stage-in 2 /mnt/in data --manifest /mnt/all/jobs/2/manifest
same all/jobs/2/data
grep -q "\"path\":\"big\",.*$(sha256sum in/big | cut -c -64)" all/jobs/2/manifest
says 0 '*Kept now: 73 files, 6.23 MiB.' admin stock show
says 0 '74 files, *; 74 were copied by an earlier try' inJob 2

# A changed source is copied, also with its old size and mtime. A clone replaces an older file.
cp -p in/many/3 three; echo X > in/many/3; touch -r three in/many/3
admin --key-file "$CLIENT_KEY" mount -o log=/mnt/job.log --job 3 --background job
says 0 '*"cloned": 72,*' as env RFS_JOB_DIR=/mnt/job SLURM_JOB_ID=3 /mnt/rfs job stage-in 3 /mnt/in data --json
same job/data
as sh -c 'echo changed >> job/data/many/4'
says 0 '*"same": 73,*"cloned": 1,*' as env RFS_JOB_DIR=/mnt/job SLURM_JOB_ID=3 /mnt/rfs job stage-in 3 /mnt/in data --json
same job/data
says 0 '*"cloned": 0,*' inJob 4 --no-clone --json

# Shares, and a quota that has no room for the large files.
says 0 '*37 with*other processes*' inJob 5 --share 1/2
says 0 '*36 with*clones' inJob 5 --share 2/2
same all/jobs/5/data
says 0 '1234 5001' stat -c %g all/jobs/5/data/many/[56]
admin job create small --owner 1234:1234 --size 1MiB
says 1 '*71 with * big: disk quota exceeded*' inJob small

# Of three jobs at once, one writes each file.
mkdir new; seq 900000 > new/a; for i in {1..20}; do echo new $i > new/$i; done
for job in 6 7 8; do as env RFS_JOB_DIR=/mnt/all/jobs/$job /mnt/rfs job stage-in $job /mnt/new new --json > $job.json & done; wait
says 0 42 awk '/"cloned":/ { sum += $2 } END { print sum }' 6.json 7.json 8.json
for job in 6 7 8; do diff -r new all/jobs/$job/new; done

# Objects are downloaded and hashed. A link among them goes the plain way.
as ln -s a all/jobs/6/new/link
says 0 '*' as env RFS_JOB_DIR=/mnt/all/jobs/6 /mnt/rfs job stage-out 6 new s3://bucket/new --manifest all/jobs/6/manifest
says 0 '*"cloned": 21,*' as env RFS_JOB_DIR=/mnt/all/jobs/7 /mnt/rfs job stage-in 7 s3://bucket/new objects --json
diff -r --no-dereference all/jobs/6/new all/jobs/7/objects

# Another user gets nothing of all that, but what is public. A forged attribute counts for nothing.
mkdir all/pub; cp -r in/big in/many all/pub; chmod 600 all/pub/many/5; sync all/pub/many
seq 900000 | tr 1 2 > forged; admin put -q forged /pub/forged; admin put -q new/a /real
setfattr -n user.rfs.sha256 -v "$(getfattr --only-values -n user.rfs.sha256 all/real)" all/pub/forged
says 1 '*not a directory' admin stock public /real
says 1 '*open it first*' admin stock public /jobs/2
says 0 '/pub is public: 71 files, *left out: 1 name *' admin stock public /pub
says 0 '*"cloned": 70,*' admin job stage-in 91 /mnt/in data --json
diff -r in all/jobs/91/data
says 0 '*"cloned": 0,*' admin job stage-in 91 /mnt/new new --json
diff -r new all/jobs/91/new
says 0 '*Public: /pub' admin stock show
says 0 '!(*Public*)' admin stock private /pub
says 4 '*no public directory*' admin stock private /pub

says 0 'Staged files are not kept*' admin stock set --keep 0
until admin stock show --json | grep -q '"kept_files": 0'; do sleep 0.1; done
same all/jobs/5/data
end 91
says 0 '*"cloned": 0,*' admin job stage-in 92 /mnt/in data --json
says 0 '*"cloned": 73,*' admin job stage-in 93 /mnt/in data --json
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
