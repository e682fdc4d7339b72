// Package archtest enforces the structure of the source tree. Its tests parse all sources, and fail if a package has
// no package doc, imports a package that is not below it, uses cgo outside cgo/, or names a path or host that does not
// belong in the repository. They also check that the functions named in the manual exist.
//
// The table of layers is in layers_test.go. The drawing in docs/design.md is generated from it.
//
// Test files may import from anywhere: a test of the client starts a cluster.
package archtest
