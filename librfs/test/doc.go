// Package test runs programs in C with librfs and the preload library on real mounts. It has only tests.
package test
