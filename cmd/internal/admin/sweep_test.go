package admin

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"

	"rfs/internal/base/textfile"
	"rfs/ondemand"
	"rfs/raftmeta/attr"
)

func TestSweepSparesRecoveredSpaces(t *testing.T) {
	all := []attr.JobSpace{
		{Name: "1", State: attr.JobActive, Spared: new(time.Now().Add(time.Hour))},
		{Name: "2", State: attr.JobActive, Spared: new(time.Now().Add(-time.Hour))},
	}
	if gone := abandoned(all, nil, true); len(gone) != 1 || gone[0].Name != "2" {
		t.Errorf("it ends %+v", gone)
	}
}

func TestSweepIgnoresPreferencesForSqueue(t *testing.T) {
	dir := t.TempDir()
	script := "#!/bin/sh\necho 1 $SQUEUE_USERS $SQUEUE_STATES $SLURM_CLUSTERS $SLURM_CONF\n"
	if err := os.WriteFile(filepath.Join(dir, "squeue"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, value := range map[string]string{"PATH": dir, "SQUEUE_USERS": "2", "SQUEUE_STATES": "3", "SLURM_CLUSTERS": "4", "SLURM_CONF": "5"} {
		t.Setenv(name, value)
	}
	if living, err := livingJobs(t.Context(), "", nil); err != nil || !maps.Equal(living, map[string]bool{"1": true, "5": true}) {
		t.Errorf("squeue printed %v, %v: want 1, and 5 from SLURM_CONF", living, err)
	}
}

func TestSweepKnowsWhenSlurmHidesJobs(t *testing.T) {
	const private = "PrivateData             = accounts,jobs\nSlurmUser               = slurm(64030)\n"
	if !hidesJobs([]byte(private), 1000) || hidesJobs([]byte(private), 64030) || hidesJobs([]byte("PrivateData = none\nOther = jobs\n"), 1000) {
		t.Error("want that only PrivateData=jobs hides jobs, and not from SlurmUser")
	}
}

func TestListsWithoutAnEndAreRefused(t *testing.T) {
	if _, err := livingJobs(t.Context(), "/dev/zero", nil); !errors.Is(err, textfile.ErrTooLarge) {
		t.Errorf("jobs: %v", err)
	}
	if _, err := ondemand.ParseNodes("/dev/zero"); !errors.Is(err, textfile.ErrTooLarge) {
		t.Errorf("nodes: %v", err)
	}
}
