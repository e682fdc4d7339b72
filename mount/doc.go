// Package mount serves a client to the kernel as a FUSE file system. It translates kernel requests into client calls,
// keeps the kernel's caches coherent with other clients, and manages a mount from start to end.
//
//	program     open("/mnt/a/f")        write(fd, 1 MiB)          close(fd)
//	kernel      LOOKUP a, LOOKUP f,     WRITE fh, offset          FLUSH fh, RELEASE fh
//	            OPEN inode
//	 /dev/fuse ------------------------------------------------------------------
//	mount       fileSystem.Lookup,      fileSystem.Write          fileSystem.Flush,
//	            .Open -> handle fh                                 .Release
//	client      FS.Lookup, FS.Open      File.WriteAt              File.Flush, Close
//
// # Names and inodes
//
// The kernel's node id of a file is its inode number. Inode numbers are never reused, so the generation is always 1
// and files need no lookup counts. There are two exceptions. Node id 1 stands for whichever directory is mounted
// (root.go). And a directory can get additional node ids when it is moved by another client or restored, so the mount
// keeps a table of the directories that the kernel knows, with lookup counts (dirnodes.go).
//
// Names are linearizable. Outside delegated directories the kernel by default caches neither names nor file attributes
// between system calls. A stat(2) therefore causes a LOOKUP and a GETATTR. The mount answers the GETATTR from the
// result of the same thread's LOOKUP, so the metadata service gets only one request (recent.go).
//
// In delegated directories the kernel caches names, missing names and attributes for 10 ms to 0.8 s, and a client that
// wants to change them waits until they have expired (see raftmeta/internal/dircache). Attributes of directories are
// cached for 10 ms everywhere, because the kernel checks them for each path component.
//
// # Bytes
//
// Writers and streaming readers get FOPEN_DIRECT_IO; such a handle is called direct. Its reads and writes of up to 1
// MiB come straight from the program, in parallel, and leave no pages that could go stale. A WRITE's bytes are copied
// once, from FUSE's buffer into the stripe's, and the client puts a READ's bytes straight into the reply. Programs
// that use a ring bypass FUSE (ring.go).
//
// Mappings, sendfile(2) and other readers go through the page cache (pagecache.go). When a second client opens the
// file and either of them writes, the mount has the kernel write back and drop the file's pages. From then on a
// page stays until another client changes its bytes, and that write waits for the drop (pageleases.go). A page without
// such a lease is dropped 0.2 ms after it was read (up to 250 ms for a writable mapping). Only the changed bytes of a
// dirty page are written (pages.go). If a direct read fills a mapped page after its drop, the mount recovers these
// bytes (pins.go).
//
// # Privileges
//
// The kernel checks permissions (default_permissions), and package permit covers the few cases that it cannot decide.
// The mount clears set-user-ID, set-group-ID and capabilities on write, truncate and chown (FUSE_HANDLE_KILLPRIV_V2).
// Users without a cluster key send their commands to the mount by ioctl, and package controlserver answers them.
//
// # Files
//
// Mounting and unmounting:
//
//	mount.go                         Mount, Unmount, and the wiring of all parts
//	options.go remount.go            the mount options
//	point.go detach.go root.go       the mount point; mounting a subdirectory
//	dying.go                         freeing an unmount that waits for read-ahead
//	watchdog.go                      freeing the programs of a mount whose process has died
//	handover.go takeover.go          passing a running mount to a new process
//	hold.go tables.go                the requests and the state that pass
//	holder.go records.go             outliving the process (internal/journal)
//	revive.go restore.go             its successor
//
// The life of a request:
//
//	device.go worker.go linger.go    /dev/fuse, and the goroutines that serve it
//	fs.go handles.go                 the state that all handlers share; open files and directories
//	request.go caller.go             a request's context; interrupts and killed callers
//	errno.go usage.go                errors as errno; counters by user and operation
//	earlier.go                       what only earlier cluster versions need
//	spaces.go                        the job for which a request counts
//	limited.go debts.go              where a request waits for a limit
//
// Names and attributes:
//
//	attr.go recent.go xattr.go       lookup, stat, setattr, extended attributes and ACLs
//	names.go create.go writers.go    create, link, remove, rename, statfs; who wrote a removed file
//	timeouts.go                      when the kernel has forgotten delegated names
//	dir.go listing.go                directory listings
//	stale.go dirnodes.go             races with clients that remove or move the same names
//
// Open files:
//
//	file.go lent.go                  open, read, write, sync, close; zero-copy replies
//	holes.go                         SEEK_DATA and SEEK_HOLE
//	lock.go closing.go               flock(2) and fcntl(2) locks
//	rollback.go                      the kernel's truncation after a failed write
//	privileges.go                    set-ID bits and capabilities
//	ring.go ringread.go              reads and writes through shared memory (internal/hub)
//	ioctl.go diskcache.go            users' commands (internal/controlserver); disk cache and internal/broadcast
//
// The kernel's page cache:
//
//	pagecache.go trials.go advice.go which handles and reads use it
//	kept.go lapse.go                 whether pages are still valid at an open, or after the lease has expired
//	pages.go upgrades.go copies.go   dropping and writing back the pages of shared files
//	pageleases.go recall.go          how long these pages stay; dropping all pages for another client
//	buffered.go                      writes through the page cache: with cache=page, and before Linux 6.6
//	bypass.go                        changes that go past it, beside stores into a mapping
//	sizes.go tails.go lastpages.go   the kernel's file size when a file grows
//	cleared.go gaps.go growth.go     bytes beyond that size, which a write-back or a larger size clears
//	kernelsize.go shrinks.go         the kernel's file size when a file shrinks
//	lockedsize.go                    both, beside writes through the page cache
//	heldsize.go                      that size in the replies that the kernel never ignores
//	repeat.go                        sizes and permissions in replies that the kernel ignores
//	pins.go retrieve.go              mapped pages that are the buffer of a direct read (internal/pinned)
//	ownfiles.go ownrequests.go       files that the mount opens through its own mount point
//
// To add a mount option, give it a field in Options and an entry in setters or valued (options.go). Then describe it
// in the help of `rfs mount` (cmd/rfs/mount.go), from which docs/reference/mount-options.md is generated.
//
// This package is not meant for programs outside this repository: its released names keep working, but new programs
// should run `rfs mount`.
package mount
