// Package twin tests real mounts against a reference. It runs a script of system calls on three mounts of a real
// cluster, and on a local ext4, which is called the twin.
//
//	seed ─► script ─┬─► programs a A, b B, c ─► mounts a, b, c ─► rfsd ─► a disk that can lose its power
//	                └─► programs a A, b B, c ─► ext4
//
// A program is a process. Programs named by a capital letter run as an ordinary user, the others as root. This package
// uses rfs only through its commands, rings and S3, so it can test any release. Each kind of script has its own judge:
//
//	turns     one step after the other: each result, each change of a time, and the last tree equal the twin's (turns.go)
//	away      the same, and a mount is silent for longer than its lease
//	cache     the same, with files that are read again and again, and caches on a disk that is damaged (cache.go)
//	borders   the same on three metadata groups, where rename and link may give EXDEV at a border (borders.go)
//	together  all programs at once: nobody reads what nobody wrote, or gets an error that one machine could not give, also if one dies (together.go)
//	quota     a step fails with EDQUOT exactly if the twin's tree has passed the limit of a directory, user or group (quota.go)
//	crash     a program or its mount dies, between calls or within one: the tree is the twin's after one of the steps (crash.go)
//	power     the power fails: what fsync covered is there, and no byte that nobody wrote (power.go)
//
// A script is text: its kind, and then a line for each step, with the program, the call (calls.go) and the arguments. The judge itself
// takes the steps of the program "-".
//
//	turns
//	a put f 3000 1
//	a setxattr f user.x 20 7 0
//	b getxattr f user.x
//
// Scripts of the kinds turns, crash and power also use clones and snapshots (snapshots.go).
//
// Scripts of the kinds turns, together and power also use the files as S3 objects, through two gateways (s3.go,
// objects.go).
//
// All mounts also get the options in $RFS_TEST_MOUNT.
//
// Half of the reads and writes go by a ring (ring.go).
//
// The only differences tolerated are those listed in docs/user/posix.md, coherence.md and crashes.md. A comment in the
// code marks each such exemption.
package twin
