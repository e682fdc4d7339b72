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
// file and either of them writes, the mount has the kernel write back and drop the file's pages. From then on each
// page is dropped 0.2 ms after it was read (up to 250 ms for a writable mapping), and the writes of other clients wait
// for that. Only the changed bytes of a dirty page are written (pages.go). If a direct read fills a mapped page after
// its drop, the mount recovers these bytes (pins.go).
//
// # Privileges
//
// The kernel checks permissions (default_permissions). Clearing set-user-ID,
// set-group-ID and capabilities upon write, truncate and chown is done here (FUSE_HANDLE_KILLPRIV_V2).
// Package controlserver has the checks for the few cases that the kernel cannot decide, and answers the commands of users without a key (ioctl.go).
package mount
