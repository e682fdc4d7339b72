// Package crew is the protocol between `rfs-bench cluster` and its workers: orders, answers, and heartbeats that carry
// the progress. Package agent starts the workers and carries the lines.
//
//	run                                     worker
//	Ask     -- a line of JSON, to all -->   Serve calls the handler
//	        <-- a beat, twice a second --
//	        <-- the answer --------------
//	End     -- end of file ------------->   Serve ends the handler, and cleans up
//	        <-- farewell ----------------
//
// srun merges the output of all nodes, and keeps only lines of up to 1 024 bytes whole. So a message travels in pieces:
//
//	rfs-bench NODE + a piece of JSON
//	rfs-bench NODE . its last piece
//
// Other lines, such as those of a login script, are passed on to the log.
package crew

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"
)

const (
	mark      = "rfs-bench "
	pieceLen  = 700
	beatEvery = 500 * time.Millisecond
)

// Progress is what a worker has done for the order under way.
type Progress struct{ Ops, Bytes int64 }

type kind uint8

const (
	beat kind = iota
	answer
	farewell
)

type message struct {
	Kind     kind
	Progress Progress
	Answer   json.RawMessage `json:",omitempty"`
	Error    string          `json:",omitempty"`
	Code     int             `json:",omitempty"` // the exit code that goes with Error
}

func writeMessage(w io.Writer, node string, m message) error {
	b, err := json.Marshal(m)
	for err == nil && len(b) > 0 {
		n, more := min(len(b), pieceLen), '+'
		if n == len(b) {
			more = '.'
		}
		_, err = fmt.Fprintf(w, "%s%s %c %s\n", mark, node, more, b[:n])
		b = b[n:]
	}
	return err
}

// parseLine returns the piece of a message in a line. It ignores text that a login script has left before it.
func parseLine(line string) (node, piece string, last, ok bool) {
	_, line, _ = strings.Cut(line, mark)
	f := strings.SplitN(line, " ", 3)
	if len(f) < 3 || f[1] != "+" && f[1] != "." {
		return "", "", false, false
	}
	return f[0], f[2], f[1] == ".", true
}
