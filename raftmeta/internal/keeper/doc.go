// Package keeper runs the chores of the metadata leader: the background work on the state and the targets that no
// client has requested.
//
//	                  reads                      commands
//	state.Machine <---------- Keeper's chores -------------> Leader --> the log
//	                            |     ^
//	   PURGE, TRIM, EXTENTS,    v     | heartbeats; reports of clients
//	   REPACK, ...              targets
//
//	Targets   declares silent targets down, and knows their space and which ended sessions they refuse
//	Reach     declares targets down that clients cannot reach
//	Laggards  sets targets aside whose link or disk is slow
//	Moves     rebuilds the data of lost targets, and balances the others
//	Sizes     recovers the sizes of files whose writers died
//	Trash     frees removed files when their time is over or space is short, and moves the clock by which files get old
//	ager      scans for old files, and has them removed (`rfs purge`)
//	deleter   has the targets delete the bytes of removed files
//	flusher   records which unsynced writes the targets have flushed
//	prober    finds out after a loss which renamed files are damaged
//	freer     has the targets free the parts of sealed objects that nothing refers to
//
// The other chores keep no state of their own: they release the files of ended sessions, finish their truncations,
// count files for a new quota, record names in old inodes, remove the spaces of ended jobs, and rewrite sparse packs.
//
// A Keeper lasts for one leadership. The remaining work is recorded in the replicated state, so the next leader can
// resume it. Each chore has a goroutine of its own, and none waits for another.
package keeper
