package rfsclient

import (
	"io/fs"
	"syscall"
	"time"

	"rfs/raftmeta/attr"
)

type fileInfo struct {
	name string
	attr attr.Attr
}

func (i *fileInfo) Name() string       { return i.name }
func (i *fileInfo) Size() int64        { return i.attr.Size }
func (i *fileInfo) Mode() fs.FileMode  { return fileMode(i.attr.Mode) }
func (i *fileInfo) ModTime() time.Time { return time.Unix(0, i.attr.Mtime) }
func (i *fileInfo) IsDir() bool        { return i.attr.IsDir() }
func (i *fileInfo) String() string     { return fs.FormatFileInfo(i) }

func (i *fileInfo) Sys() any {
	a := &i.attr
	st := &syscall.Stat_t{
		Ino: uint64(a.Inode), Mode: a.Mode, Uid: a.UID, Gid: a.GID, Rdev: uint64(a.Rdev), Size: a.Size,
		Atim: syscall.NsecToTimespec(a.Atime), Mtim: syscall.NsecToTimespec(a.Mtime), Ctim: syscall.NsecToTimespec(a.Ctime),
	}
	setLinks(&st.Nlink, a.Nlink)
	return st
}

// setLinks sets Stat_t.Nlink, whose width depends on the processor.
func setLinks[T uint32 | uint64](field *T, n uint32) { *field = T(n) }

var (
	fileTypes = map[uint32]fs.FileMode{
		attr.TypeDir: fs.ModeDir, attr.TypeLink: fs.ModeSymlink, attr.TypeFIFO: fs.ModeNamedPipe, attr.TypeSocket: fs.ModeSocket,
		attr.TypeBlock: fs.ModeDevice, attr.TypeChar: fs.ModeDevice | fs.ModeCharDevice,
	}
	specialBits = []struct {
		unix uint32
		mode fs.FileMode
	}{{syscall.S_ISUID, fs.ModeSetuid}, {syscall.S_ISGID, fs.ModeSetgid}, {syscall.S_ISVTX, fs.ModeSticky}}
)

// fileMode converts an st_mode.
func fileMode(unix uint32) fs.FileMode {
	mode := fileTypes[unix&attr.TypeMask] | fs.FileMode(unix).Perm()
	for _, bit := range specialBits {
		if unix&bit.unix != 0 {
			mode |= bit.mode
		}
	}
	return mode
}

// unixMode returns the bits of an st_mode without the type.
func unixMode(mode fs.FileMode) uint32 {
	unix := uint32(mode.Perm())
	for _, bit := range specialBits {
		if mode&bit.mode != 0 {
			unix |= bit.unix
		}
	}
	return unix
}
