package attr

import (
	"time"

	"rfs"
)

const (
	// StockAccount has the trash in which the kept copies of the stock lie. No inode reaches its number.
	StockAccount rfs.InodeID = treeBit - 1
	// MaxWanted bounds the files of a request about the stock.
	MaxWanted = 64
	// StagingTurn is how long the other stagings of a user wait for the one that copies a file, unless that asks again
	// (metapb.FindStock).
	StagingTurn = 20 * time.Second
)
