package placement

import (
	"fmt"

	"rfs"
)

// A Version identifies the set of messages that the replicas, targets and clients of a cluster may exchange, and the
// rules by which the transitions compute the next Map. The cluster's version is a part of the Map. A command raises it
// once all replicas, targets and clients understand the next one. Until then the commands, fields and behaviour of a
// later version stay unused.
type Version uint32

const (
	// Version1 is the version of release 0.1.
	Version1 Version = 1
	// Version2 adds the state and the messages that are new in release 0.2.
	Version2 Version = 2
	// Version3 is the first of the four versions that release 0.3 added. docs/admin/upgrading-older.md lists its changes.
	Version3 Version = 3
	// Version4 adds the names of inodes, the trash, the purge of old files and the streams of changes.
	Version4 Version = 4
	// Version5 adds what gateways need: files that are published atomically, and their records.
	Version5 Version = 5
	// Version6 adds the recorded hashes of files and directories.
	Version6 Version = 6
	// Version7 adds the admin's bounds and protection for snapshots, streams and the trash, and corrects what a restore
	// brings back and what a snapshot holds.
	Version7 Version = 7
	// Version8 lets the targets convert their stores to format 2, and adds the messages between them that build on it.
	Version8 Version = 8
	// Version9 records which members of a slot have all synced writes, and which targets the admin has declared lost.
	// It adds the records of unsynced writes, replaced files, tenures and kept packs, and the page leases.
	Version9 Version = 9
	// Newest is the highest version that this program understands.
	Newest = Version9
)

// Has reports whether the cluster has reached version v.
func (m *Map) Has(v Version) bool { return max(m.Version, Version1) >= v }

// RaiseVersion gives the cluster a higher version.
func RaiseVersion(m *Map, v Version) (*Map, error) {
	switch {
	case m.Has(v):
		return m, nil
	case v > Newest:
		return nil, fmt.Errorf("version %d of the cluster: this release understands versions up to %d: %w", v, Newest, rfs.ErrUnsupported)
	}
	next := m.next()
	if next.Version = v; next.Has(withHolders) && !m.Has(withHolders) {
		next.startHolders()
	}
	return next.indexed(), nil
}
