// Package access reaches a tree of files in the same way through a mount and with a cluster key.
package access
