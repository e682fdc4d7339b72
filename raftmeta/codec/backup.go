package codec

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
)

// A backup is the state of the metadata service at one moment. The leader reads it from a snapshot of its store while
// it continues to serve requests, and sends it in chunks:
//
//	"rfs metadata backup 1\n"
//	chunk ...                length 4 | CRC32C 4 | pairs, as in the chunk of a snapshot
//	end                      length 4 (0) | CRC32C 4 (0) | keys 8
//
// Integers are little-endian. A cluster with several Raft groups has such a backup of each, in one file:
//
//	"rfs metadata backup 2\n"
//	("group 0\n" | backup) ...
//	"end\n"
const (
	BackupMagic   = "rfs metadata backup "
	BackupVersion = 1
)

// The lines of a backup of several groups.
const (
	GroupsBackup = BackupMagic + "2\n"
	NextGroup    = "group %d\n"
	EndOfGroups  = "end\n"
)

// BackupIdle is how long the leader keeps a backup open for a client that does not ask for the next chunk.
const BackupIdle = 30 * time.Second

// ErrBackup is wrapped by the errors of backups that are cut off or damaged.
var ErrBackup = errors.New("not a whole backup of rfs metadata")

// ReadGroups calls f with the backup of each Raft group in a file. f must pass it to ReadBackup, or to SkipBackup.
func ReadGroups(rd io.Reader, f func(group uint32, backup io.Reader) error) error {
	in := bufio.NewReaderSize(rd, ChunkSize) // ReadBackup uses this buffer, and so reads no further than it must
	if first, _ := in.Peek(len(GroupsBackup)); string(first) != GroupsBackup {
		return f(0, in)
	}
	_, _ = in.Discard(len(GroupsBackup)) // they are in the buffer
	for {
		var group uint32
		line, _ := in.ReadSlice('\n')
		if string(line) == EndOfGroups {
			return nil
		}
		if _, err := fmt.Sscanf(string(line), NextGroup, &group); err != nil {
			return fmt.Errorf("%w: it is cut off or damaged", ErrBackup)
		}
		if err := f(group, in); err != nil {
			return err
		}
	}
}

// SkipBackup reads a backup, and only checks it.
func SkipBackup(rd io.Reader) error {
	return ReadBackup(rd, func(chunk []byte) (keys uint64, err error) {
		err = Pairs(chunk, func(_, _ []byte) error { keys++; return nil })
		return keys, err
	})
}

// ReadBackup calls f with each chunk of one group's backup, and checks that it is whole.
func ReadBackup(rd io.Reader, f func(chunk []byte) (keys uint64, err error)) error {
	in := bufio.NewReaderSize(rd, ChunkSize)
	first, _ := in.ReadSlice('\n') // an overlong line fails the check below
	var version int
	if n, _ := fmt.Sscanf(string(first), BackupMagic+"%d\n", &version); n != 1 {
		return fmt.Errorf("%w: it does not begin with %q", ErrBackup, BackupMagic)
	}
	if string(first) == GroupsBackup {
		return fmt.Errorf("the backup has several metadata groups, and this call reads one: %w", rfs.ErrUnsupported)
	}
	if version > BackupVersion {
		return fmt.Errorf("%w: the backup has version %d, this release reads up to version 2: upgrade rfsd", attr.ErrTooOld, version)
	}
	var head [8]byte
	var body []byte
	for keys := uint64(0); ; {
		if _, err := io.ReadFull(in, head[:]); err != nil {
			return fmt.Errorf("%w: it is cut off: %w", ErrBackup, err)
		}
		n, sum := binary.LittleEndian.Uint32(head[:]), binary.LittleEndian.Uint32(head[4:])
		if n == 0 {
			if _, err := io.ReadFull(in, head[:]); err != nil || binary.LittleEndian.Uint64(head[:]) != keys {
				return fmt.Errorf("%w: it is cut off", ErrBackup)
			}
			return nil
		}
		if n > 2*ChunkSize {
			return fmt.Errorf("%w: it is damaged", ErrBackup)
		}
		body = append(body[:0], make([]byte, n)...)
		if _, err := io.ReadFull(in, body); err != nil || Checksum(body) != sum {
			return fmt.Errorf("%w: it is cut off or damaged", ErrBackup)
		}
		n64, err := f(body)
		if err != nil {
			return err
		}
		keys += n64
	}
}

// ChunkSize is the maximum size of a chunk in bytes, unless a single pair is larger.
const ChunkSize = 1 << 20

// Pairs calls f with each pair of a chunk.
func Pairs(chunk []byte, f func(k, v []byte) error) error {
	for len(chunk) > 0 {
		if len(chunk) < 6 {
			return ErrValue
		}
		kl, vl := int(binary.LittleEndian.Uint16(chunk)), int(binary.LittleEndian.Uint32(chunk[2:]))
		if chunk = chunk[6:]; len(chunk) < kl+vl {
			return ErrValue
		}
		if err := f(chunk[:kl], chunk[kl:kl+vl]); err != nil {
			return err
		}
		chunk = chunk[kl+vl:]
	}
	return nil
}
