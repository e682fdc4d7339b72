// Package mount serves a client as a file system of the kernel by FUSE. It owns
// the device and its workers (device.go, worker.go), the translation of kernel requests into client calls, the one table from errors to errno
// (errno.go), the mount point (point.go), and the life of a mount from `mount` to `umount` (mount.go) or to its death (watchdog.go).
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
// The kernel's node ids are rfs's inode numbers, which are never used again: 1 is the root, and the
// generation is always 1. The mount therefore needs no table of inodes and no lookup counts. Only
// handles have state: open files and open directories.
//
// Names are linearizable: by default the kernel keeps no name and no file's attributes from
// one system call to the next (entry and attribute timeouts of 0). A stat(2) is a LOOKUP and a GETATTR;
// the mount answers the GETATTR with the attributes that the LOOKUP of the same thread brought, so that
// the metadata service gets one request and not two (recent.go).
//
// In delegated directories the kernel keeps names, also those that do not exist, and attributes for 10 ms to 0.8 s, and a client that changes something there
// waits until they are gone (raftmeta/internal/dircache/kernel.go). Everywhere it keeps the attributes of directories for 10 ms: it checks each step of a path against them.
//
// # Bytes
//
// Writers and streams get FOPEN_DIRECT_IO: reads and writes of up to 1 MiB come
// straight from the program, several at once for one file, and the kernel keeps no pages that
// could be stale or that could write back bytes nobody wrote. Mappings, sendfile(2), and readers that are no
// streams go through the page cache (pagecache.go).
// The kernel writes and drops a file's pages when another client opens it and one of them writes.
// From then on it drops each page 0.2 ms after reading it, and the writes of other clients wait for that. The mount writes only the changed
// bytes of a dirty page (pages.go). It saves the bytes that a direct read puts into a mapped page after its drop (pins.go).
// A WRITE's bytes are copied once, from FUSE's buffer into the stripe's; a READ's are
// put by the client into the reply. Programs that use a ring send their reads and writes past the kernel (ring.go).
//
// # Privileges
//
// The kernel checks permissions (default_permissions). Clearing set-user-ID,
// set-group-ID and capabilities upon write, truncate and chown is done here (FUSE_HANDLE_KILLPRIV_V2).
// Package controlserver has the checks for the few cases that the kernel cannot decide, and answers the commands of users without a key (ioctl.go).
package mount
