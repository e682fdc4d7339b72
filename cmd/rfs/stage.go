package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"rfs/internal/cli"
	"rfs/transfer"
)

// jobDir names the environment variable with the directory where a job finds its space.
const jobDir = "RFS_JOB_DIR"

const stageHelp = `The copy is what "cp -a" makes, but a set-group-ID destination gives its group, and a link that is named as the source
is followed. Each copy is read again and compared with the SHA-256 of its source. A file that cannot be copied does not
keep the others from it: the command names it and fails. The same command, started again, copies only what is missing.

The files are copied as the job's owner. Root can start the command anywhere: it mounts the space for that time. Others
start it in the job, where $RFS_JOB_DIR names the space. With srun, the processes of the step share the files.

`

func newStageIn(o *options) *cobra.Command {
	var f stageFlags
	c := &cobra.Command{
		Use:   "stage-in JOB SOURCE PATH",
		Short: "Copy a file or a tree into the space of a job",
		Long: `Copy the file SOURCE, or all that the directory SOURCE holds, into the directory PATH of the job's space.

` + stageHelp + cli.ExitHelp,
		Example: "  rfs job stage-in 4711 /proj/in data\n  srun --ntasks-per-node=1 rfs job stage-in $SLURM_JOB_ID /proj/in data",
		Args:    cli.Args(cobra.ExactArgs(3)),
		RunE: func(c *cobra.Command, args []string) error {
			return f.run(c, o, stageOrder{job: args[0], outside: args[1], inside: args[2], in: true})
		},
	}
	f.flags(c)
	return c
}

func newStageOut(o *options) *cobra.Command {
	var f stageFlags
	c := &cobra.Command{
		Use:   "stage-out JOB PATH DESTINATION",
		Short: "Copy a file or a tree out of the space of a job",
		Long: `Copy the file PATH of the job's space, or all that the directory PATH holds, into the directory DESTINATION.

With --manifest the command writes a list of all names when everything is copied and verified: a line of JSON each, with
path, type, size, mode, mtime and SHA-256. It removes an older manifest first: while there is none, the copy is not complete.

` + stageHelp + cli.ExitHelp,
		Example: "  rfs job stage-out 4711 results /proj/run7 --manifest /proj/run7.manifest",
		Args:    cli.Args(cobra.ExactArgs(3)),
		RunE: func(c *cobra.Command, args []string) error {
			return f.run(c, o, stageOrder{job: args[0], inside: args[1], outside: args[2]})
		},
	}
	f.flags(c)
	return c
}

// inSpace returns the local path of a path in the space.
func inSpace(space, path string) (string, error) {
	rel := filepath.Clean(strings.TrimLeft(path, "/"))
	if !filepath.IsLocal(rel) {
		return "", cli.Usage("path %q leads out of the job's space", path)
	}
	return filepath.Join(space, rel), nil
}

// stageFlags are the flags of stage-in and stage-out.
type stageFlags struct {
	manifest, share string
	quiet           bool
	jobs            int
}

func (f *stageFlags) flags(c *cobra.Command) {
	c.Flags().StringVar(&f.manifest, "manifest", "", "list all copied names in `FILE`, when everything is copied and verified")
	c.Flags().StringVar(&f.share, "share", "", "copy only the `I/N`-th share of the files, like 2/8 (default: that of the srun step's process)")
	c.Flags().BoolVarP(&f.quiet, "quiet", "q", false, "show no progress")
	c.Flags().IntVarP(&f.jobs, "jobs", "j", 4, "number of files to copy at once")
}

// A stageOrder says what a staging copies.
type stageOrder struct {
	job             string
	inside, outside string // a path in the job's space, and one elsewhere
	in              bool   // the copy goes into the space
}

// run stages as the owner of the space.
func (f *stageFlags) run(c *cobra.Command, o *options, order stageOrder) (err error) {
	if f.jobs < 1 || f.jobs > 256 {
		return cli.Usage("--jobs %d: want 1 to 256", f.jobs)
	}
	s := transfer.Staging{Manifest: f.manifest, Jobs: f.jobs}
	if s.Share, s.Shares, err = f.shares(); err != nil {
		return err
	}
	if f.share == "" && s.Shares > 1 {
		s.Attempt = os.Getenv("SLURM_JOB_ID") + "." + os.Getenv("SLURM_STEP_ID") + "." + os.Getenv("SLURM_RESTART_COUNT")
	}
	if !inJob() {
		if os.Geteuid() != 0 {
			return errors.Join(cli.Usage("%s is not set: run this in the job, or as root", jobDir), transfer.RemoveManifest(f.manifest))
		}
		return stageAsOwner(c.Context(), o, order.job, f.manifest)
	}
	space, err := spaceOf(order.job)
	if err != nil {
		return errors.Join(err, transfer.RemoveManifest(f.manifest))
	}
	if err := order.prepare(&s, space); err != nil {
		return err
	}
	err = stage(c, o, &s, f.quiet)
	if err != nil && space == passedSpace { // that path means nothing to a person
		return cli.WithCode(errors.New(strings.ReplaceAll(err.Error(), space, "/jobs/"+order.job)), cli.ExitCode(err))
	}
	return err
}

// prepare sets both sides of a staging, given the directory where the space is mounted.
func (order stageOrder) prepare(s *transfer.Staging, space string) error {
	inside, err := inSpace(space, order.inside)
	if err != nil {
		return err
	}
	if order.outside == "" || order.inside == "" && !order.in {
		return cli.Usage("a path is empty: \".\" names all of the space")
	}
	// The ID is the same wherever the space is mounted, and after `rfs job end --keep` has renamed it.
	job, _, _ := strings.Cut(order.job, "~")
	s.From, s.To, s.ID = inside, order.outside, job+" "+filepath.Clean("/"+order.inside)
	if order.in {
		s.From, s.To, s.ID = order.outside, inside, job+" "+filepath.Clean(order.outside)
	}
	if transfer.InS3(s.To) && s.Manifest == "" {
		return cli.Usage("a copy to S3 needs --manifest FILE, which shows that it is complete")
	}
	return nil
}

// stage runs a staging, and shows its progress and its result.
func stage(c *cobra.Command, o *options, s *transfer.Staging, quiet bool) error {
	p := newProgress(c.ErrOrStderr(), quiet || o.json)
	var printing sync.Mutex
	s.Planned, s.Moved = p.planned, p.moved
	s.Skipped = func(path, why string) { p.printf("%s is %s: not copied", cli.Name(path), why) }
	s.Dropped = func(path, attribute string) {
		printing.Lock()
		defer printing.Unlock()
		p.printf("the destination does not take the attribute %s: %s and others are copied without it", cli.Name(attribute), cli.Name(path))
	}
	start := time.Now()
	r, err := s.Run(c.Context())
	p.end(err)
	return errors.Join(err, o.print(c.OutOrStdout(), r, func(w io.Writer) {
		if r.Files == 0 && err != nil {
			return
		}
		took := time.Since(start)
		fmt.Fprintf(w, "%d files, %s in %v", r.Files, cli.Bytes(r.Bytes), took.Round(10*time.Millisecond))
		if r.Same > 0 {
			fmt.Fprintf(w, "; %d were copied by an earlier try", r.Same)
		}
		if err == nil && !r.Sealed {
			fmt.Fprint(w, "; other processes still copy their shares")
		}
		fmt.Fprintln(w)
	}))
}

// spaceOf returns the directory of a job's space, for a process in that job or in another one.
func spaceOf(job string) (string, error) {
	dir := filepath.Clean(os.Getenv(jobDir))
	if os.Getenv(stagingEnv) != "" || filepath.Base(dir) == job {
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
	mounts, _ := os.ReadFile("/proc/self/mounts") // which name a cluster on demand
	if slices.Contains(own, job) || len(own) == 0 && !amongSpaces || strings.Contains("\n"+string(mounts), "\nrfs:"+job+" "+dir+" ") {
		return dir, nil
	}
	return "", cli.WithCode(fmt.Errorf("the space of job %s is not mounted here, and %s is another job's: set %s to its directory, or run this as root",
		cli.Name(job), dir, jobDir), cli.ExitNotFound)
}

// ownJobNames returns the names by which the batch system knows the job of this process.
func ownJobNames() (names []string) {
	if job := batchJob(); job != "" {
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

// batchJob returns the number of the job in which this process runs, or "".
func batchJob() string {
	for _, env := range []string{"SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID"} {
		if id, _, _ := strings.Cut(os.Getenv(env), "."); id != "" {
			return strings.NewReplacer("[", "_", "]", "").Replace(id) // PBS writes 12[3]
		}
	}
	return ""
}

// inJob reports whether this process runs where the space of its job is mounted. It then needs no cluster to copy files.
func inJob() bool {
	return os.Getenv(jobDir) != "" && (os.Geteuid() != 0 || os.Getenv(stagingEnv) != "")
}

// shares returns which share of the files this process copies: that of the flag, or of its place in an srun step.
func (f *stageFlags) shares() (i, n int, err error) {
	if f.share == "" {
		// A batch script has SLURM_PROCID too, but is not in a step of several processes.
		n, _ = strconv.Atoi(os.Getenv("SLURM_STEP_NUM_TASKS"))
		i, _ = strconv.Atoi(os.Getenv("SLURM_PROCID"))
		if i < 0 || i >= n {
			return 0, 1, nil
		}
		return i, n, nil
	}
	a, b, _ := strings.Cut(f.share, "/")
	i, err1 := strconv.Atoi(a)
	n, err2 := strconv.Atoi(b)
	if err1 != nil || err2 != nil || i < 1 || i > n {
		return 0, 0, cli.Usage("--share %q: want a number and how many there are, like 2/8", f.share)
	}
	return i - 1, n, nil
}
