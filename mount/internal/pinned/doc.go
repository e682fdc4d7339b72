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
// # Invariants
//
//   - Each request that reads or changes a watched range, and each fsync, close and unlock, rescues first.
//   - The kernel reads no watched page ahead. A second copy of the page would show old bytes after the program's call
//     has returned. If a program touches the page during that call, the rescue has the kernel drop the second copy,
//     and corrects its WRITE.
//   - A page is watched for 10 s, not counting the time in which a READ of this mount is stuck (clock.go). The watch
//     ends earlier when the file's last O_RDWR handle is released, or after 0.1 s if newer pages need its memory.
package pinned
