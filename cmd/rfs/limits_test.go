package main

import (
	"errors"
	"testing"

	"rfs/internal/textfile"
	"rfs/ondemand"
)

func TestListsWithoutAnEndAreRefused(t *testing.T) {
	if _, err := livingJobs(t.Context(), "/dev/zero", nil); !errors.Is(err, textfile.ErrTooLarge) {
		t.Errorf("jobs: %v", err)
	}
	if _, err := ondemand.ParseNodes("/dev/zero"); !errors.Is(err, textfile.ErrTooLarge) {
		t.Errorf("nodes: %v", err)
	}
}
