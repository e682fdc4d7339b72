package attr

import (
	"time"

	"rfs"
)

const (
	// StockAccount is the account whose trash holds the stock's kept copies. Inode numbers never get this high.
	StockAccount rfs.InodeID = treeBit - 1
	// MaxWanted bounds the files of a request about the stock.
	MaxWanted = 64
	// StagingTurn is how long a user's other stage-ins wait for the stage-in that is copying a file. The copier
	// extends the time by repeating its metapb.FindStock.
	StagingTurn = 20 * time.Second
)
