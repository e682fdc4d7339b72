package staging

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"rfs/internal/cli"
)

// In a job, the argument JOB chooses the space.
func TestSpaceOfAJob(t *testing.T) {
	dir := t.TempDir()
	for _, d := range []string{"jobs/7", "jobs/6~1", "7", "8", "scratch"} {
		if err := os.MkdirAll(filepath.Join(dir, d), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, env := range []string{CopierEnv, "PBS_JOBID", "LSB_JOBID", "SLURM_ARRAY_JOB_ID", "SLURM_JOB_ID_HET_GROUP_0"} {
		t.Setenv(env, "")
	}
	for _, c := range []struct{ own, space, job, want string }{
		{"7", "jobs/7", "7", "jobs/7"}, {"7", "jobs/7", "6~1", "jobs/6~1"}, {"7", "jobs/7", "5", ""}, {"7", "jobs/7", "..", ""}, {"", "jobs/7", "5", ""},
		{"7", "7", "8", "8"}, {"7", "7", "9", ""},
		{"7", "scratch", "7", "scratch"}, {"7", "scratch", "8", ""}, {"", "scratch", "any", "scratch"},
	} {
		t.Setenv("SLURM_JOB_ID", c.own)
		t.Setenv(JobDir, filepath.Join(dir, c.space))
		have, err := spaceOf(c.job)
		if strings.TrimPrefix(have, dir+"/") != c.want || (c.want == "") != (cli.ExitCode(err) == cli.ExitNotFound) {
			t.Errorf("%+v: %q, %v", c, have, err)
		}
	}
}
