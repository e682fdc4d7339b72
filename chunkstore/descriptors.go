package chunkstore

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// A store uses about a hundredth of the descriptors that the process may have, whatever its size. So a server with 60
// disks still has 40% of them for its connections. With the limit of rfsd.service, 1048576, that is 8192 descriptors
// for segments and 2048 for the index.

// segmentFiles returns how many descriptors a store keeps for its segments. A segment uses up to three.
func segmentFiles() int { return max(descriptorLimit()/128, 64) }

// indexFiles returns how many descriptors Pebble may keep, and into how many shards it divides them. By default it
// makes a shard for each processor, so that on a large server each shard would hold only one or two files.
func indexFiles() (files, shards int) {
	const perShard = 128
	files = max(descriptorLimit()/512, perShard)
	return files, min(runtime.GOMAXPROCS(0), files/perShard)
}

// descriptorLimit returns the process's limit of open files. It caps limits that stand for "unlimited".
func descriptorLimit() int {
	var limit unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // it fails only for a bad argument
	return int(min(limit.Cur, 1<<23))
}
