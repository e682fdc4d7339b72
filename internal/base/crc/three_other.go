//go:build !amd64

package crc

const hasThree = false

func three(*[3]uint32, *[threeBlocks]byte, *[threeBlocks]byte) { panic("crc: three needs amd64") }

func prefetch([]byte) {}
