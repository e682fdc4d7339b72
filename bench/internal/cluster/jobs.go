package cluster

import (
	"math"

	"rfs/bench/internal/cluster/load"
	"rfs/bench/internal/cluster/report"
)

// The sizes of the IO500's hard phases, and of the other jobs, in bytes.
const (
	hardRecord  = 47008
	hardFile    = 3901
	header      = 512      // a checkpoint's header, which misaligns all later writes
	smallSample = 110_000  // an ImageNet image
	largeSample = 16 << 20 // a shard of a data set
	module      = 16 << 10
	modules     = 500
)

// A job is a set of files with the phases that make, use and remove it.
type job struct {
	set    load.Set // Count is the maximum number of records or files per rank
	phases []phase  // the first phase creates the files
}

type phase struct {
	name string // "": it is not reported
	kind load.Kind
	unit report.Unit
}

// jobs returns the jobs of a run, in their order.
func jobs(s report.Settings) []job {
	const bytes, ops = report.ByteRate, report.OpRate
	part := s.Block / 4 // bytes per rank in the jobs that are not part of the IO500
	return []job{
		{load.Set{Name: "ior-easy", Size: s.Transfer, Count: s.Block / s.Transfer},
			[]phase{{report.EasyWrite, load.Write, bytes}, {report.EasyRead, load.Read, bytes}, {randomRead, load.Random, ops}}},
		{load.Set{Name: "ior-hard", Shared: true, Size: hardRecord, Count: s.Segments},
			[]phase{{"ior-hard-write", load.Write, bytes}, {"ior-hard-read", load.Read, bytes}}},
		{load.Set{Name: "mdtest-easy", Count: s.Items},
			[]phase{{easyCreate, load.Create, ops}, {"mdtest-easy-stat", load.Stat, ops}, {"find", load.Find, ops}, {"mdtest-easy-delete", load.Unlink, ops}}},
		{load.Set{Name: "mdtest-hard", Shared: true, Size: hardFile, Count: s.Items},
			[]phase{{"mdtest-hard-write", load.Create, ops}, {"mdtest-hard-stat", load.Stat, ops}, {"mdtest-hard-read", load.Load, ops}, {"mdtest-hard-delete", load.Unlink, ops}}},
		{load.Set{Name: "checkpoint", Size: s.Transfer, Header: header, Count: max(part/s.Transfer, 1)},
			[]phase{{"checkpoint-write", load.Write, bytes}, {"checkpoint-read", load.Read, bytes}}},
		{load.Set{Name: "small-samples", Size: smallSample, Count: max(min(s.Items, part/smallSample), 1)},
			[]phase{{"", load.Create, ops}, {"epoch-small", load.Epoch, ops}}},
		{load.Set{Name: "large-samples", Size: min(largeSample, s.Block), Count: max(part/largeSample, 1)},
			[]phase{{"", load.Create, ops}, {"epoch-large", load.Epoch, bytes}}},
		{load.Set{Name: "python", Shared: true, Size: module, Count: min(modules, s.Items)},
			[]phase{{"", load.Tree, ops}, {"python-start", load.Import, ops}}},
	}
}

const (
	randomRead = "ior-random-4k-read"
	easyCreate = "mdtest-easy-write"
)

// steps returns the maximum number of steps per rank in the phase, if each rank has count records or files.
func (p phase) steps(count int64) int64 {
	switch p.kind {
	case load.Random, load.Find: // these tasks stop by themselves
		return math.MaxInt64
	case load.Import:
		return 1
	}
	return count
}

// need returns an upper bound of the bytes and files that the given number of ranks create. The results are floats,
// because the options may ask for more than 2^63.
func (j *job) need(ranks int) (bytes, files float64) {
	n, count := float64(ranks), float64(j.set.Count)
	switch j.phases[0].kind {
	case load.Write:
		return n * (count*float64(j.set.Size) + float64(j.set.Header)), 2 * n
	case load.Tree:
		return 2 * count * float64(j.set.Size), 3 * count
	}
	return n * count * float64(j.set.Size), n * (count + 1)
}
