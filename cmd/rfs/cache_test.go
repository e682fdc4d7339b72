package main

import (
	"testing"
	"time"

	"rfs/node"
)

const cacheScript = `says 4 '*no mount with a cache*' user cache status
trap 'cd /; umount -l /mnt/job /mnt/all /mnt/bound 2> /dev/null || true' EXIT
mkdir nvme
says 2 '*cache_dir and cache_size go together*' admin mount -o cache_dir=/mnt/nvme all
says 2 '*want the absolute path*want 16MiB to*' admin mount -o cache_dir=nvme,cache_size=1M all
says 1 '*on the mount itself*' admin mount -o cache_dir=/mnt/all/c,cache_size=1G all
cached() { admin mount -o log=/mnt/$1.log,cache_dir=/mnt/nvme,cache_size=16M --background $1; }
cached all
admin mount -o log=/mnt/job.log --background job
mkdir job/{set,set/d,big}; head -c 3000000 /dev/urandom > want
cp want job/set/large; echo small > job/set/d/small; : > job/set/empty; ln -s large job/set/link
echo secret > job/secret; chmod 600 job/secret; truncate -s 20M job/big/f
admin umount job; admin mount -o log=/mnt/job.log --background job

says 1 '*job/set: the mount has no cache: mount it with*' user cache warm job/set
says 1 '*not on a mount of rfs' user cache warm /etc
says 4 '*no such file*' user cache warm all/none
says 0 '3 files, 2.86 MiB of 2.86 MiB in the cache' user cache warm all/set
says 1 '*secret: permission denied 1 file, 0 B of 7 B in the cache*1 path could not be read' user cache warm all/secret
says 0 'mount cache used size pieces hit missed evicted damaged /mnt/all /mnt/nvme/rfs-cache-0 2.91 MiB 16.0 MiB 4 0 B 2.86 MiB 0 0' user cache status
says 2 '*Permission denied' as ls nvme/rfs-cache-0

mkdir -p job/{model,odd,away}; ln -s ../set/large job/model/a; ln -s /mnt/all/set/d job/model/b; ln -s a job/model/c; ln -s . job/model/d
ln -s .. job/odd/above; mkfifo job/odd/pipe; ln -s /bin/sh job/away/sh
says 0 '2 files, 2.86 MiB of 2.86 MiB in the cache' user cache warm all/model
says 0 '*odd/above: *directory above*odd/pipe: *neither*away/sh: *another file system 3 files,*' user cache warm all/{odd,away,model,set}
says 1 '*away/sh: *all is left out*' user cache warm all/away
ln -s none job/model/e; ln -s f job/model/f; ln -s ../secret job/model/g
says 1 '*model/e: *leads to nothing*model/f: too many levels*model/g: permission denied*3 paths could not be read' user cache warm all/model

admin umount all; cached all
cmp want all/set/large
says 0 '*"pieces": 4, "hit_bytes": 3000000, "missed_bytes": 0,*' user cache status --json all/set
cached bound
says 0 '*bound: *another mount uses it*' user cache status bound
cmp want bound/set/large

says 1 '*big/f: it does not fit*"bytes": 20971520, "cached_bytes": 14680064 *6.00 MiB do not fit*' user cache warm --json all/big
says 1 '*only root and the user of the mount*' user cache drop all
says 0 'all: dropped * pieces, *' admin cache drop all
says 0 '' ls nvme/rfs-cache-0
exec 3>> all/set/large # a writer on another mount counts only until it is idle
says 1 '*set/large: it is being written*2.86 MiB are left out: their files are being written*' user cache warm all/set/large
exec 3>&-
`

func TestCache(t *testing.T) { runAsUsersOn(t, cachingCluster(), cacheScript) }

// cachingCluster is for tests that count hits. Reads bypass the cache while the renewal of a session's lease is late,
// which with the default lease takes only 2 s without CPU.
func cachingCluster() node.DevOptions {
	o := smallCluster
	o.SessionLease = 3 * time.Minute
	return o
}
