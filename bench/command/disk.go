package command

import (
	"time"

	"github.com/spf13/cobra"

	"rfs/bench/internal/disk"
	"rfs/internal/base/when"
	"rfs/internal/cli"
)

func newDisk() *cobra.Command {
	o := disk.Options{ShardSize: 1 << 20}
	c := &cobra.Command{
		Use:   "disk DIR",
		Short: "Measure what the storage engine costs on a drive, new and aged, beside fio",
		Long: `Measure the drive on which DIR lies, in a new directory below DIR. Reads, writes and flushes are those that Linux counts for
the device, so no other program should use it. A note says so if one does at the start, or if DIR has no such counters.

The rows of the group "store" run on one store, which --shards shards fill to 80%. They run again when the store has aged:
each round removes half of the files, and fills their space with files of mixed sizes. Ten rounds write the store's size five times.

    descriptors     open files
    open            the time to open the store, after a power cut and after a shutdown
    index           memory, and a read of 4 KiB for which only the index is cached
    reads           4 KiB at random, 128 at a time
    streams         shards of 1 MiB, written and read, 8 at a time
    removal         what removing shards costs the device, and others' fsync
    discard         how much of the freed space the device learns of
    space           how much of the free space can be written after half of the files are removed

The rows of the group "cluster" run on a mount of a cluster (ec:4+2) whose targets and three replicas all share the drive:

    large-file      a file of --mib MiB, written and read
    scrub           a pass of all targets
    middle-files    the space of files of 0.6 to 2.1 MiB
    lone-change     one write of 4 KiB into each stripe of the large file
    return          the stripes that a server compares when it returns
    synced-files    files of 4 KiB, each with fsync
    random-writes   as many writes of 4 KiB as the large file has blocks
    rebuild         rfs-bench heal, with a target of half --mib

With --no-payload the store drops its payload and the checksums beside it, but has its real index, log and files. So a store
of 20 million shards fits into 8 GB. Only the rows descriptors, open, index, removal and space run then.`,
		Example: `  rfs-bench disk /mnt/nvme0
  rfs-bench disk /mnt/nvme0 --only store --shards 100000,1000000 --mib 16384
  rfs-bench disk /mnt/nvme0 --only open,index --formats 1,2
  rfs-bench disk /mnt/nvme0 --no-payload --shards 20000000 --rounds 0`,
		Args:              cli.Args(cobra.ExactArgs(1)),
		ValidArgsFunction: cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs),
		RunE: func(c *cobra.Command, args []string) error {
			o.Dir, o.Progress = args[0], c.ErrOrStderr()
			r, err := o.Measure(c.Context())
			return report(c, r, err, disk.Table)
		},
	}
	c.Flags().StringSliceVar(&o.Only, "only", nil, "run only these `ROWS` or groups")
	c.Flags().IntSliceVar(&o.Shards, "shards", []int{10_000}, "measure a store with each of these `NUMBERS` of shards")
	c.Flags().Var((*sizeFlag)(&o.ShardSize), "shard-size", "fill the stores with shards of `SIZE`")
	c.Flags().IntSliceVar(&o.Formats, "formats", []int{2}, "measure stores of these `FORMATS`; 1 is the format before cluster version 8")
	c.Flags().IntVar(&o.Rounds, "rounds", 10, "number of rounds that age a store; 0: measure new stores only")
	c.Flags().BoolVar(&o.NoPayload, "no-payload", false, "leave out the payload, to measure a store that is larger than the drive")
	c.Flags().IntVar(&o.MiB, "mib", 512, "MiB of a stream, of fio's file, and of the cluster's large file")
	c.Flags().Var(when.Span(&o.Time, 3*time.Second), "time", "measure each rate of operations for up to `TIME`")
	c.Flags().Var(when.Span(&o.Settle, 15*time.Second), "settle", "count background work for at least `TIME` after a load, and discards for three times as long")
	_ = c.RegisterFlagCompletionFunc("only", cobra.FixedCompletions(disk.Names(), cobra.ShellCompDirectiveNoFileComp))
	_ = c.RegisterFlagCompletionFunc("formats", cobra.FixedCompletions([]string{"1", "2", "1,2"}, cobra.ShellCompDirectiveNoFileComp))
	return c
}
