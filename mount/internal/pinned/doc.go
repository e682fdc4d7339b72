// Package pinned saves the bytes that reach a mapped page after the kernel has dropped it from its page cache.
//
// # The problem
//
// A direct read pins the pages of its buffer, and fills them later. That is so for read(2) on a mount of rfs, for
// O_DIRECT on any file system, and for asynchronous I/O. If the buffer is a shared mapping, its pages belong to the
// page cache of the mapped file. FUSE drops pages whether they are pinned or not: when the mount asks for it, and also
// by itself, at each mmap(2), direct write and change of the size. The read then fills pages that belong to no file,
// and succeeds. A FUSE server can neither see a pin nor refuse a drop.
//
// # The mechanism
//
// A pin makes its page dirty, so the kernel sends a WRITE for each pinned page before it drops it. While that WRITE
// waits for its answer, the Watch takes a reference to the page itself, which it keeps in a pipe (shelf.go). It also
// remembers the bytes of the WRITE. Bytes that differ later have arrived late, and the Watch rescues them: it writes
// them to the file (rescue.go).
//
//	program                  kernel                       Watch
//	read(in, mapping)        pins the page
//	                         WRITE of the old bytes  ->   keeps the page, and a copy of these bytes
//	                         drops the page
//	read returns             fills the dropped page
//	loads from the mapping   READ of the page        ->   finds the difference, and writes it first
//
// The reason for the drop does not matter, so the mount may drop pages whenever coherence needs it. Before Linux 6.16
// the page may be gone when its WRITE arrives, so there the Watch also keeps spare references (spares.go).
//
// A pipe that holds page references is called a shelf. A watched page is loose if the kernel may have dropped it.
//
// # Second copies
//
// If the kernel reads a dropped page again before its late bytes arrive, the mapping shows the old bytes after the
// program's call has returned. The next rescue has the kernel drop this second copy, and corrects its WRITE.
//
// The Watch prevents most second copies by refusing read-ahead, but it must answer every READ of a single page. That
// READ comes when a program touches the page. It also comes when a fault nearby reads ahead, and the page is a gap of
// its own in the page cache or the last one of the kernel's window. Nothing in a READ tells the two apart, and
// refusing the first kind raises SIGBUS. Dropping the copy at once would not be enough either: the mount does not learn
// when the call returns, and the program's next load sends no request.
//
// # Invariants
//
//   - Each request that reads or changes a watched range, and each fsync, close and unlock, rescues first.
//   - No read-ahead of several pages fills a watched page.
//   - A mapping shows the late bytes when fsync or msync returns, also if it had a second copy.
//   - A page is watched for 10 s, not counting the time in which a READ of this mount is stuck (clock.go). The watch
//     ends earlier when the file's last O_RDWR handle is released, or after 0.1 s if newer pages need its memory.
package pinned
