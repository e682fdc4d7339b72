package client

import "rfs/internal/observe/flow"

// meterOf returns the meter of a Meta that reports flows, or nil.
func meterOf(m Meta) *flow.Meter {
	if m, ok := m.(interface{ Flows() *flow.Meter }); ok {
		return m.Flows()
	}
	return nil
}

// countRead counts a caller's read of n bytes.
func (ino *inode) countRead(n int) {
	ino.fs.counts.Read.Add(int64(n))
	ino.stripes().Count(flow.Reads, 1)
	ino.stripes().Count(flow.Read, n)
}

// countWrite counts a caller's write of n bytes.
func (ino *inode) countWrite(n int) {
	ino.fs.counts.Written.Add(int64(n))
	ino.stripes().Count(flow.Writes, 1)
	ino.stripes().Count(flow.Written, n)
}
