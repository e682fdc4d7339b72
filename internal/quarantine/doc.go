// Package quarantine keeps the versions that a target has given up, so that fsck can bring them back. It owns their
// files, the messages about them, and the decision which of them may return (Decide).
//
// Each version is one file in the folder "quarantine" of the target. The folder exists only once it was needed, and
// releases up to 0.4 ignore it. A file gets its name when its bytes are durable. The name has these numbers in
// hexadecimal, joined by dashes, so that a target starts without reading any file:
//
//	arrival | pool | slot | inode | stripe | shard | clock, session and sequence of the tag | flags | size of the file
//
// All files of a stripe have one number of arrival, and leave together. The flags are those of a PREPARE: 1 partial,
// 4 complete, 8 fold. The file's bytes are, little-endian:
//
//	 0  magic "rfsQ"                 4
//	 4  CRC32C of [8, end)           4
//	 8  length of the header         4
//	12  the header of a PREPARE of the version, with its segments and block checksums
//	..  the payload
//
// The request QUARANTINE has the common part, whose flags are a step, and then a Request. The payload of its answer is
// a Reply. Both are JSON. Only a member key may send it.
package quarantine
