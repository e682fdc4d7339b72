// Package archtest keeps the shape of the tree: its tests parse all sources and
// fail when a package has no package doc, imports a package that is not below
// it, uses cgo outside cgo/, or names a path or host that has no place in the repository.
// They also look up the functions that the manual names.
//
// The table of layers is in layers_test.go. The drawing in docs/design.md is generated from it.
//
// Test files may import from anywhere: a test of the client starts a cluster.
package archtest
