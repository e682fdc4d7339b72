package attr

import (
	"time"

	"rfs"
)

// File types, as in st_mode.
const (
	TypeMask   = 0o170000
	TypeSocket = 0o140000
	TypeLink   = 0o120000
	TypeFile   = 0o100000
	TypeBlock  = 0o060000
	TypeDir    = 0o040000
	TypeChar   = 0o020000
	TypeFIFO   = 0o010000
)

// Permissions are the bits of a mode that ls shows as rwxrwxrwx.
const Permissions = 0o777

const (
	// MaxLinks is how many names an inode may have.
	MaxLinks = 1<<31 - 1
	// MaxTarget is the longest target of a symbolic link in bytes.
	MaxTarget = 4095
	// MaxXattr is the largest value of an extended attribute in bytes.
	MaxXattr = 64 << 10
	// MaxFileSize is the largest size of a file in bytes.
	MaxFileSize = 1<<63 - 1
)

// Attr holds an inode's stat attributes and the layout of its data. Times are nanoseconds since 1970.
type Attr struct {
	Inode    rfs.InodeID
	Mode     uint32 // type and permission bits, as st_mode
	Nlink    uint32
	UID, GID uint32
	Rdev     uint32
	Size     int64 // for a directory, the number of entries
	Holes    int64 // for a file, a lower bound on the bytes that were never written
	Atime    int64
	Mtime    int64
	Ctime    int64
	Btime    int64
	// Parent is the directory that contains the inode. It is 0 if the file has no name or has ever had a second name.
	Parent rfs.InodeID
	// Outer is set for a directory that was born in another Raft group than its parent, and is that parent.
	Outer rfs.InodeID
	// Layout says where the bytes of a regular file are. A directory has only Layout.Pool: its new files go there (0:
	// the first pool).
	Layout rfs.Layout
	// Place says where the bytes of a small file are, if they are not where Layout says.
	Place Place
	// Change is the Raft index of the last change of the inode.
	Change uint64
	// Shrunk is at least the Change of the last truncation that dropped bytes. It is set only for a session that has
	// the file open.
	Shrunk uint64
	// Trims are the truncations whose bytes the targets still have. A client that makes the
	// file longer must finish them first, or old bytes come back.
	Trims []Trim
	// Writers says that another session has the file open for writing, so that Size and
	// Mtime may lag. (Getattr asks the writers: its answer does not lag.)
	Writers bool
	// ACL says that the inode has a POSIX ACL, or a default one.
	ACL bool
	// Account is the directory whose quota counts the inode; 0: none.
	Account rfs.InodeID
	// Regain says that the session, which has the file open, is now eligible for a higher cache mode. It gets that
	// mode by sending another Open.
	Regain bool
	// NoPages says that no other session is leasing pages of the file. It is false if that is not known.
	NoPages bool
	// Plain says that the inode is known to have no extended attributes.
	Plain bool
	// Overwritable says that no other session has the file open and, before cluster version 7, that the file has never
	// had shards of its own. It is set only for the session that holds the write delegation of the file's directory.
	Overwritable bool
	// Filled describes the leading part of a regular file that is known to have no holes.
	Filled Filled
	// Shared says which bytes of a regular file lie in sealed objects.
	Shared Shared
	// Content is the version of a regular file's bytes, as far as writers have reported them. It is set only in the
	// answers to look-ups, Getattr, listings and, since cluster version 7, opens. It is not set for a file that the
	// session has changed under a directory delegation.
	Content uint64
}

// KernelTime is how long a kernel caches the attributes of directories, which it needs to check each component of a
// path. It is also the shortest timeout for a cached name.
const KernelTime = 10 * time.Millisecond

func (a *Attr) Type() uint32    { return a.Mode & TypeMask }
func (a *Attr) IsDir() bool     { return a.Type() == TypeDir }
func (a *Attr) IsRegular() bool { return a.Type() == TypeFile }

// A Trim is a truncation to Size. The targets drop the bytes past Size that have a lower tag:
// TRIM drops whole stripes, and a punch drops the rest of the stripe at Size.
type Trim struct {
	Size int64
	Tag  rfs.Tag
	// Swept says that the cleaner has sent the TRIM, for a session that ended. Only the punch remains.
	Swept bool
	// End is the end offset of the bytes that the truncation cuts off, or 0 if unknown. It is not sent to clients. The
	// cleaner contacts only the targets of the stripes before End. A client that finishes the truncation on behalf of
	// others contacts all targets, so that none accepts a write with a lower tag afterwards. A late TRIM from another
	// client would drop such a write.
	End int64
}

// Reach returns the end of the bytes that the truncation cuts off, as far as it is known.
func (t *Trim) Reach() int64 {
	if t.End > 0 {
		return t.End
	}
	return MaxFileSize
}

// SetAttr says which attributes to change; nil leaves one as it is. A session that changes Size must
// have the file open for writing, so that the service has recalled the caches of others.
type SetAttr struct {
	Mode, UID, GID      *uint32 // Mode without the type
	Size                *int64
	Atime, Mtime, Ctime *int64 // Ctime nil means now
	// Tag is set when Size shrinks the file. It is higher than the tags of all the client's writes to the file. The
	// service records it as a Trim until TrimDone.
	Tag rfs.Tag
	// Commit, if set, is applied before the other changes.
	Commit *CommitSpec
}

// CommitSpec is a writer's report of a file's size, times and written bytes.
type CommitSpec struct {
	Size  int64
	Exact bool  // Size may be smaller than the size that the service knows
	Mtime int64 // 0: unchanged
	Atime int64 // 0: unchanged
	// Clock is a reading of the client's hybrid clock, at or above the tags of all writes to the file that
	// it has begun. Later truncations get a tag above it, also from clients whose clocks are slow.
	Clock uint64
	// Written is an upper bound of the bytes that the client wrote since its last Commit that succeeded; nil: the
	// client did not count.
	Written *int64
	// Stripes is the number of leading stripes for which the client may have sent bytes since it opened the file,
	// whether or not the targets stored them. It is nil if the client did not count.
	Stripes *uint32
	// Place, if set, is where the file's bytes lie from now on: in a pack, or, if it is zero, where Layout says.
	Place *Place
	// Run is a contiguous range that the client wrote since its last Commit. It is zero if the client reports none.
	Run Run
	// Forward says that Mtime is the time of a write, and is adjusted by Attr.MtimeAfter.
	Forward bool
	// Gaps sets Filled.Gaps.
	Gaps bool
	// Unsent is 1 plus the offset of the first byte, from Filled.Sure on, that the targets may lack. It is 0 if the
	// targets have every byte.
	Unsent int64
	// Unsynced is set if the targets have writes that the client has neither synced nor reported. It is the epoch of a
	// map in which none of them was lost yet.
	Unsynced rfs.Epoch
}

// DirEntry is one name in a directory.
type DirEntry struct {
	Name  string
	Inode rfs.InodeID
	Type  uint32 // as in st_mode
	// Cookie continues a listing after this entry. It is at least 16, fits an int64, and stays valid when the
	// directory changes.
	Cookie uint64
	// Attr is set when asked for. Its Size lags if Writers is set.
	Attr *Attr
	// Xattrs is all extended attributes of a file. It is nil if the answer lacks them.
	Xattrs *Xattrs
}

// Xattrs has extended attributes by their names.
type Xattrs map[string][]byte

// CreateSpec says what Create makes.
type CreateSpec struct {
	Mode     uint32 // permission bits
	Umask    uint32 // is taken off Mode, unless the directory has a default ACL
	UID, GID uint32
	Excl     bool // fail if the name exists, instead of opening the existing file
	Open     OpenMode
}

// MknodSpec says what Mknod makes.
type MknodSpec struct {
	Mode     uint32 // type and permission bits
	Umask    uint32 // as in CreateSpec
	UID, GID uint32
	Rdev     uint32
	Target   string // of a symbolic link
	Birth    Birth  // of a directory
}

// Birth says in which Raft group of the metadata service a new directory is born. All below it stays there. The zero
// value means the group of its parent, unless that is spread, or the directory is the space of a job.
type Birth struct {
	InGroup bool // Group is set
	Group   uint32
	// Spread says that the directories that are made directly in this one are born in different groups.
	Spread bool
}

// RenameFlags are those of renameat2.
type RenameFlags uint32

const (
	RenameNoReplace RenameFlags = 1
	RenameExchange  RenameFlags = 2
	// RenameWhiteout leaves the character device 0:0 under the old name, for overlayfs. It requires cluster version 7.
	RenameWhiteout RenameFlags = 4
	// RenameHold keeps the replaced file open for the renaming session.
	RenameHold RenameFlags = 1 << 31
)

// XattrFlags are those of setxattr.
type XattrFlags uint32

const (
	XattrCreate  XattrFlags = 1
	XattrReplace XattrFlags = 2
)

// InodeRange is the range of inode numbers [Next, End).
type InodeRange struct{ Next, End uint64 }

// MaxNumbers bounds the inode numbers that a session reserves at once. When a session dies, the
// cleaner deletes the bytes of all its reserved numbers.
const MaxNumbers = 1024
