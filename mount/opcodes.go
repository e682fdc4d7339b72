package mount

// The opcodes are those of linux/fuse.h; go-fuse does not export them.
const (
	opLookup        = 1
	opForget        = 2
	opGetattr       = 3
	opSetattr       = 4
	opSymlink       = 6
	opMknod         = 8
	opMkdir         = 9
	opUnlink        = 10
	opRmdir         = 11
	opRename        = 12
	opLink          = 13
	opOpen          = 14
	opRead          = 15
	opWrite         = 16
	opRelease       = 18
	opFsync         = 20
	opGetxattr      = 22
	opListxattr     = 23
	opFlush         = 25
	opOpendir       = 27
	opReaddir       = 28
	opFsyncdir      = 30
	opSetlkw        = 33
	opCreate        = 35
	opIoctl         = 39
	opNotifyReply   = 41 // the kernel's answer to a retrieval
	opBatchForget   = 42
	opFallocate     = 43
	opReaddirplus   = 44
	opRename2       = 45
	opCopyFileRange = 47
)
