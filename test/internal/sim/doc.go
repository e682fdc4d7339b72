// Package sim runs whole clusters from seeds: the metadata replicas, storage
// daemons and clients of rfs, unchanged, in one process, on a simulated network,
// simulated disks and simulated time.
//
//	client0 client1 client2     write, read, truncate, sync, close,      history.go, names.go, made.go, locks.go: what they did
//	   |  \    |    /           rename, list, make, remove, lock              |
//	session.Client, client.FS                                            a register for each 4 KiB block, one of the
//	   |                                                                 names, and one for each name that comes and
//	transport/tcp                                                        goes, checked by porcupine
//	   |
//	network ........ delays, resets, cuts           faults.go: the storm that
//	   |                                            breaks and mends all this
//	replica.Replica x 3, server.Server x 6
//	   |
//	vfs.Disk ....... a kill leaves the page cache, a power cut loses and tears it
//
// A seed runs in a testing/synctest bubble. Its clock advances whenever all goroutines are waiting, so minutes of
// timeouts pass in a second. A goroutine that waits for a sync.Mutex does not count as waiting. So no code may hold a
// mutex while it waits for time or for other goroutines. A run in which that happens is aborted with a dump of all
// stacks.
//
// The pool is ec:2+2, but every fifth seed has ec:4+2, ec:2+1, ec:4+1, or two or three replicas. -scheme sets it.
//
// A third of the seeds have three metadata groups (groups.go). They lose no target for good.
//
// Now and then all disks are full for some seconds. Clients then write the same bytes again until there is space. A try that failed
// may have changed the file all the same, as on any file system.
//
// # What is checked
//
//   - A read returns the last completed write or a concurrent one, also when its writer, up to m of the targets or
//     all replicas are away. Three of four reads are tried as a batch first (batch.go). Two clients have a cache on a disk (ondisk.go).
//   - A lock has one owner at a time.
//   - Each file has one name, which changes for all clients at once.
//   - A name exists for all clients or for none, even in a delegated tree, in a jointly delegated directory, and when
//     followers answer.
//   - A published file is one complete version, and stays until it is replaced or removed. If several publications
//     require the same name to be free, only one succeeds (publish.go).
//   - A file that is replaced by renames is always complete, and never reverts to an older version once another client
//     has seen it (checkpoint.go).
//   - Usage exceeds a quota by no more than the clients may reserve. A call that a quota refuses changes nothing, and
//     does not make other calls fail.
//   - Every call ends once the faults have ended.
//   - A scan plus the stream of later changes yields the final tree. Small files come back from the trash with their
//     bytes (retention.go).
//   - A snapshot or a clone shows one moment between its call and its return, and never changes (snapshots.go).
//   - No target leaves because of bad sectors, and its scrub repairs them (sectors.go).
//   - A full comparison finds no difference between members that have compared only the changed stripes. Synced bytes
//     survive a power cut of more than m targets while the others keep running (returns.go).
//   - No target keeps shards of files that were removed.
//   - A client's death leaves a prefix of its changes across groups. Each border has its name and its directory, and the end
//     of a spread job removes its directories from all groups (groups.go).
//   - A group's log leads to the same stored bytes on all replicas, in batches of any size, and across restarts (reapply.go).
//   - All slots get in sync. Targets are then lost for good, one after the other, until as many are left as a slot needs. Each
//     time the cluster rebuilds the slots by itself. When m more are lost at once, all bytes are still there.
//
// The writes of a client that died, and truncations, are checked by the KiB, all others by the block. In a cluster of version 2
// with wrong clocks, a truncation may miss the last writes of a client that died (forgotten.go).
//
// Other clients may read the bytes of a write that is still in progress. If one of them then truncates the file, the
// bytes disappear, and reappear by the time the write returns.
//
// # Hunts
//
// With -hunt a seed has other faults, which overlap, and checks only synced bytes, fsck and the status (hunt.go).
// Time passes there also while goroutines wait for a mutex. A run of many hunts must reach each branch that frees data
// (branches_test.go).
//
// # Replay
//
// The seed determines the whole run, down to the last message, because the binary's Go runtime takes its random
// numbers from the bubble (replay_test.go). So a failure is reproducible with its seed as long as the code is
// unchanged. A change that draws one more random number or sends one more message leads to a different history.
//
// # Earlier releases
//
// With -release N a cluster starts on an earlier release of rfs. That release's code comes from git, is compiled into
// the same binary (released_test.go) and runs on the same network and disks (testdata/released.go). The run then has
// two storms:
//
//   - In the first, each daemon that is killed starts again with the other release, and so does each client.
//   - In the second, every process that starts runs today's code. The daemons of the earlier release are killed first,
//     and the cluster is upgraded as soon as none is left.
//
// The replicas' logs are kept so short that the two releases send each other Raft snapshots. Both storms are checked
// as one history. Disks fill up only after all daemons run today's code, because release 0.1 loses acknowledged writes
// when they are full. From 0.3 on, the trash, the stream, snapshots and clones are used in both storms. Today's
// clients create the snapshots and clones, and clients of both releases write to the files that share bytes with them.
// From 0.4 on, a third of the runs have several groups. RFS_TEST_RELEASES selects the releases (package earlier).
//
// # Planted bugs
//
// The bugs of bugs.go are planted between the processes, to check that the seeds find them. Those of
// relapses_test.go are planted inside them, for the hunts.
//
//	go test ./test/internal/sim -run Seeds -seed 17               one seed again; with -log, what all processes logged
//	go test ./test/internal/sim -run Seeds -seed 17 -release 2    the same, born with the second release
//	make sim SEEDS=1000                                           the first thousand, and 125 for each earlier release
package sim
