package main

import (
	"testing"

	"rfs/internal/reference"
)

func TestReferenceOfCommands(t *testing.T) {
	reference.Check(t, "rfs-s3.md", reference.Commands(newRoot()))
}
