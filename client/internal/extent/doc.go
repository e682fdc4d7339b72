// Package extent owns a client's side of the bytes that files have in sealed objects (attr.Shared). It knows no inode
// and no lease.
//
//	Map      the extents of a file, as far as the client has asked for them
//	Reader   reads extents for one handle, and reads ahead across their borders
//	Copier   copies a stripe, or some extents of it, to a file's own object; plan.go chooses these
package extent
