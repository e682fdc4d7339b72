package filestate

import "math"

// Blank tracks the tail of a file for which the targets store no bytes. A write there may pad its stripe with zeros,
// and so become a Full version. The zero value describes a new object.
//
// Invariant: while the client has the write lease, both offsets may be too high, but never too low. Without that lease
// they mean nothing.
type Blank struct{ zerosFrom, emptyFrom int64 }

// ZerosFrom returns the offset from which all bytes on the targets read as zeros.
func (b *Blank) ZerosFrom() int64 { return b.zerosFrom }

// EmptyFrom returns the offset from which the targets have never stored a version.
func (b *Blank) EmptyFrom() int64 { return b.emptyFrom }

// Inherit records that others may have written the file: up to its size, and beyond that before they truncated it.
func (b *Blank) Inherit(size int64) { *b = Blank{max(b.zerosFrom, size), math.MaxInt64} }

// Created records that the file is new.
func (b *Blank) Created() { b.emptyFrom = 0 }

// Send records that bytes up to end go to the targets.
func (b *Blank) Send(end int64) { *b = Blank{max(b.zerosFrom, end), max(b.emptyFrom, end)} }

// Trimmed records that the targets have carried out a truncation.
func (b *Blank) Trimmed(size int64) { b.zerosFrom = min(b.zerosFrom, size) }
