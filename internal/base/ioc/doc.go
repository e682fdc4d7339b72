// Package ioc has the parts of an ioctl's number that depend on the architecture. FUSE reads the direction and the
// size of the argument from them.
package ioc
