package agent

import (
	"bytes"
	"strings"
	"sync"
)

const (
	maxLine = 1 << 20 // an unterminated line is passed on at this length, to bound memory use
	maxLast = 512     // bytes of the last line that are kept for an error message
)

// A lineWriter splits one output stream of a launcher into lines.
type lineWriter struct {
	nodes  []string
	handle func(nodes []string, line string) // may be nil

	mu      sync.Mutex // serializes Write, as a pipe would, for the agents of a simulated launcher
	pending []byte     // the start of an unfinished line
	last    string     // the last line that was not blank
}

func (w *lineWriter) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for part := range bytes.Lines(b) {
		w.pending = append(w.pending, part...)
		if part[len(part)-1] == '\n' || len(w.pending) >= maxLine {
			w.flush()
		}
	}
	return len(b), nil
}

// flush passes the pending bytes on as a line.
func (w *lineWriter) flush() {
	if len(w.pending) == 0 {
		return
	}
	line := strings.TrimRight(string(w.pending), "\r\n")
	w.pending = w.pending[:0]
	if text := strings.TrimSpace(line); text != "" {
		w.last = text[max(0, len(text)-maxLast):]
	}
	if w.handle != nil {
		w.handle(w.nodes, line)
	}
}
