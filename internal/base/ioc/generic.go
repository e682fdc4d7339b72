//go:build !ppc64 && !ppc64le

package ioc

// Read and Write are the bits of _IOR and _IOW. An argument has less than SizeLimit bytes.
const Read, Write, SizeLimit = 2 << 30, 1 << 30, 1 << 14
