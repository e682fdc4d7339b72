package main

import (
	"testing"

	"rfs/internal/reference"
)

func TestReferenceOfCommands(t *testing.T) {
	reference.Check(t, "rfsd.md", reference.Commands(newRoot()))
}
