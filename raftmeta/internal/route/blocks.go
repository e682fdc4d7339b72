// Package route finds the Raft group of an inode, and keeps one connection of any type for each group that is in use.
//
// Inodes never move, so a number says where its inode is. The first group lends blocks of 2^32 numbers to the others:
//
//	block   0 ........ 127 | 128       129       130       131 ...
//	group   first          | 1         2         1         not lent yet
//
// All numbers below block 128 are the first group's. A cluster with one group therefore needs no table. The first 128
// lent blocks stay below 2^40, which the offsets of listings have room for (mount/listing.go).
package route

import (
	"rfs"
	"rfs/raftmeta/attr"
)

const (
	// BlockSize is how many inode numbers a block has.
	BlockSize = 1 << 32
	// FirstLent and LastLent bound the blocks that further groups get. The block after that has attr.StockAccount.
	FirstLent, LastLent = 128, blocks - 2
	// MaxGroups bounds the groups of a cluster, with the first.
	MaxGroups = attr.MaxGroups

	blocks = 1 << 12 // the bits above mark trees, packs, link groups and snapshots
)

// BlockOf returns the block of an inode, or of anything whose number is derived from one. The accounts of users and
// groups are in block 0.
func BlockOf(ino rfs.InodeID) uint32 {
	if attr.IsOwner(ino) {
		return 0
	}
	return uint32(ino / BlockSize % blocks)
}

// PartSince, plus a time, is the cursor of a stream's part in a group that did not answer when the watch began.
const PartSince = 1 << 63
