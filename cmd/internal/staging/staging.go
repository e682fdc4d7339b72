// Package staging decides where and as whom a job's files are staged. Package transfer copies them.
//
//	in the job     $RFS_JOB_DIR names the space ------------------------------+
//	as root        mount the space, run the command again as its owner -------+--> transfer.Staging
//	on demand      Results: the mount of this host, before the cluster ends --+
//
// The package also reads the batch system's environment variables, to find a job's space and this process's share of
// the files.
package staging

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"rfs"
	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/internal/host"
	"rfs/transfer"
)

// JobDir names the environment variable with the directory where a job finds its space.
const JobDir = "RFS_JOB_DIR"

// An Order says what a staging copies.
type Order struct {
	Job             string
	Inside, Outside string   // a path in the job's space, and one elsewhere
	In              bool     // the copy goes into the space
	Manifest        string   // see transfer.Staging
	Share           string   // like "2/8"; if empty, the process's rank in its srun step decides
	Jobs            int      // files that are copied at once
	Fresh           bool     // a stage-in clones nothing
	Snapshot        bool     // copy from a temporary snapshot
	Args            []string // the command line that root runs again as the owner
	// Connect returns a client and the inode of the job's space. Root needs it for a snapshot.
	Connect func(context.Context) (*admin.Files, rfs.InodeID, error)
}

// Run stages as the owner of the space. In a job it calls stage. As root it mounts the space with mountFlags, and
// runs the command of this process again as the owner.
func (order Order) Run(ctx context.Context, mountFlags []string, stage func(*transfer.Staging) error) (err error) {
	s := transfer.Staging{Manifest: order.Manifest, Jobs: order.Jobs, Stock: order.In, Fresh: order.Fresh}
	if s.Share, s.Shares, err = order.shares(); err != nil {
		return err
	}
	if order.Snapshot && s.Shares > 1 {
		return cli.Usage("--snapshot: each of the %d processes would copy from another moment: make one snapshot with `rfs snapshot create`, and copy .snapshots/NAME/PATH", s.Shares)
	}
	if order.Share == "" && s.Shares > 1 {
		s.Attempt = os.Getenv("SLURM_JOB_ID") + "." + os.Getenv("SLURM_STEP_ID") + "." + os.Getenv("SLURM_RESTART_COUNT")
	}
	if !InJob() {
		if os.Geteuid() != 0 {
			return errors.Join(cli.Usage("%s is not set: run this in the job, or as root", JobDir), transfer.RemoveManifest(order.Manifest))
		}
		if order.Snapshot {
			return order.stageSnapshotAsOwner(ctx, mountFlags)
		}
		return order.stageAsOwner(ctx, mountFlags, "")
	}
	space, err := spaceOf(order.Job)
	if err != nil {
		return errors.Join(err, transfer.RemoveManifest(order.Manifest))
	}
	if err := order.prepare(&s, space); err != nil {
		return err
	}
	if order.Snapshot {
		began := false
		err = inSnapshot(ctx, space, func(dir string) error {
			s.From = dir + strings.TrimPrefix(s.From, space)
			if info, err := os.Stat(s.From); err == nil && !isInSnapshot(info) {
				return cli.Usage("--snapshot: a symbolic link leads from %s to the present: name its target, or make it relative", cli.Name(order.Inside))
			}
			began = true
			return stage(&s)
		})
		if !began {
			err = errors.Join(err, transfer.RemoveManifest(order.Manifest))
		}
	} else {
		err = stage(&s)
	}
	if err != nil && space == passedSpace { // show the cluster path instead of /proc/self/fd/3
		return cli.WithCode(errors.New(strings.ReplaceAll(err.Error(), space, "/jobs/"+order.Job)), cli.ExitCode(err))
	}
	return err
}

// prepare sets both sides of a staging, given the directory where the space is mounted.
func (order Order) prepare(s *transfer.Staging, space string) error {
	if typed := order.Inside; strings.HasPrefix(typed, ":/") {
		var within bool
		if order.Inside, within = strings.CutPrefix(filepath.Clean(typed[1:])+"/.", "/jobs/"+order.Job+"/"); !within {
			return cli.Usage("%s is not in the job's space, which is :/jobs/%s", cli.Name(typed), cli.Name(order.Job))
		}
	}
	rel := filepath.Clean(strings.TrimLeft(order.Inside, "/"))
	if !filepath.IsLocal(rel) {
		return cli.Usage("path %q leads out of the job's space", order.Inside)
	}
	inside := filepath.Join(space, rel)
	if order.Outside == "" || order.Inside == "" && !order.In {
		return cli.Usage("a path is empty: \".\" names all of the space")
	}
	// The ID is the same wherever the space is mounted, and after `rfs job end --keep` has renamed it.
	job, _, _ := strings.Cut(order.Job, "~")
	s.From, s.To, s.ID = inside, order.Outside, job+" "+filepath.Clean("/"+order.Inside)
	if order.In {
		s.From, s.To, s.ID = order.Outside, inside, job+" "+filepath.Clean(order.Outside)
	}
	if transfer.InS3(s.To) && s.Manifest == "" {
		return cli.Usage("a copy to S3 needs --manifest FILE, which shows that it is complete")
	}
	return nil
}

// spaceOf returns the directory of a job's space, for a process in that job or in another one.
func spaceOf(job string) (string, error) {
	dir := filepath.Clean(os.Getenv(JobDir))
	if os.Getenv(CopierEnv) != "" || filepath.Base(dir) == job {
		return dir, nil
	}
	own := ownJobNames()
	amongSpaces := filepath.Base(filepath.Dir(dir)) == "jobs" || slices.Contains(own, filepath.Base(dir))
	if amongSpaces && filepath.IsLocal(job) && filepath.Base(job) == job && job != "." {
		other := filepath.Join(filepath.Dir(dir), job)
		if _, err := os.Stat(other); err == nil {
			return other, nil
		}
	}
	mounts, _ := host.ReadMounts(host.MountTable) // without /proc, the list is empty
	isOnDemand := func(m host.Mount) bool { return m.Source == "rfs:"+job && m.Point == dir }
	if slices.Contains(own, job) || len(own) == 0 && !amongSpaces || slices.ContainsFunc(mounts, isOnDemand) {
		return dir, nil
	}
	return "", cli.WithCode(fmt.Errorf("the space of job %s is not mounted here, and %s is another job's: set %s to its directory, or run this as root",
		cli.Name(job), dir, JobDir), cli.ExitNotFound)
}

// ownJobNames returns the names by which the batch system knows the job of this process.
func ownJobNames() (names []string) {
	if job := BatchJob(); job != "" {
		names = append(names, job)
	}
	if array := os.Getenv("SLURM_ARRAY_JOB_ID"); array != "" {
		names = append(names, array+"_"+os.Getenv("SLURM_ARRAY_TASK_ID"))
	}
	for _, env := range []string{"SLURM_JOB_ID_HET_GROUP_0", "PBS_JOBID"} {
		if job := os.Getenv(env); job != "" {
			names = append(names, job)
		}
	}
	return names
}

// BatchJob returns the number of the job in which this process runs, or "".
func BatchJob() string {
	for _, env := range []string{"SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID"} {
		if id, _, _ := strings.Cut(os.Getenv(env), "."); id != "" {
			return strings.NewReplacer("[", "_", "]", "").Replace(id) // PBS writes 12[3]
		}
	}
	return ""
}

// InJob reports whether this process runs where the space of its job is mounted. It then needs no cluster to copy
// files.
func InJob() bool {
	return os.Getenv(JobDir) != "" && (os.Geteuid() != 0 || os.Getenv(CopierEnv) != "")
}

// shares returns which share i of n this process copies. It uses Order.Share if set, and otherwise the process's rank
// in its srun step.
func (order Order) shares() (i, n int, err error) {
	if order.Share == "" {
		// A batch script has SLURM_PROCID too, but is not in a step of several processes.
		n, _ = strconv.Atoi(os.Getenv("SLURM_STEP_NUM_TASKS"))
		i, _ = strconv.Atoi(os.Getenv("SLURM_PROCID"))
		if i < 0 || i >= n {
			return 0, 1, nil
		}
		return i, n, nil
	}
	a, b, _ := strings.Cut(order.Share, "/")
	i, err1 := strconv.Atoi(a)
	n, err2 := strconv.Atoi(b)
	if err1 != nil || err2 != nil || i < 1 || i > n {
		return 0, 0, cli.Usage("--share %q: want a number and how many there are, like 2/8", order.Share)
	}
	return i - 1, n, nil
}
