// Package host answers questions about the machine on which this process runs. It knows nothing of a cluster.
//
//	id.go                  whether two processes share a host, and whose pids /proc shows
//	cpu.go, memory.go      the CPU time used, and the memory by which caches and buffers are sized
//	stopwatch.go           the CPU time of calls that still run
//	numa.go                the NUMA node of a disk, and memory on that node
//	users.go, userids.go   names and numbers of users and groups
//	mounts.go              the mount table of a process
//	fuse.go                whether this process can mount through FUSE
package host
