package admin

import (
	"fmt"

	"rfs"
	"rfs/internal/cli"
	"rfs/raftmeta/attr"
)

// `rfs job show` gives advice if a job's clients have moved wasteFactor times the bytes that it needed, and the
// excess is at least leastWaste bytes.
const wasteFactor, leastWaste = 4, 16 << 20

// refetchFactor replaces wasteFactor for repeated reads. It is higher because most jobs read some data more than
// once.
const refetchFactor = 10

func exceeds(moved, needed, factor int64) bool {
	return needed > 0 && moved/needed >= factor && moved-needed >= leastWaste
}

// flowLines returns lines of text that compare the bytes a job has used with those moved for it. If far more were
// moved, the lines include advice.
func flowLines(j *attr.JobSpace) []string {
	f := j.Flow
	if f == (attr.Flow{}) {
		return nil
	}
	lines := []string{
		fmt.Sprintf("read %s in %d calls, and fetched %s", cli.Bytes(f.Read), f.Reads, cli.Bytes(f.Fetched)),
		fmt.Sprintf("wrote %s in %d calls, and stored %s", cli.Bytes(f.Written), f.Writes, cli.Bytes(f.Stored)),
	}
	return append(append(lines, fetchAdvice(j)...), storeAdvice(f)...)
}

func fetchAdvice(j *attr.JobSpace) []string {
	f := j.Flow
	if exceeds(f.Fetched, f.Read, wasteFactor) {
		finding := fmt.Sprintf("It fetches %d times what it reads.", f.Fetched/f.Read)
		if f.Read < f.Reads*rfs.BlockSize {
			return []string{finding, "  Each scattered read fetches 4 KiB or more. Read neighbouring records in one call, or sort the reads by offset."}
		}
		return []string{finding, "  Bytes that were read ahead go unused. Keep files open, and read small files in the order of their directory."}
	}
	if data := max(j.Used.Bytes, f.Written); exceeds(f.Fetched, data, refetchFactor) {
		return []string{
			fmt.Sprintf("It has fetched its data %d times.", f.Fetched/data),
			"  If all nodes or all epochs read the same files, put these into the nodes' caches: rfs job broadcast " + j.Job + " PATH.",
			"  If it picks small records, read them without a large buffer, or use madvise(MADV_RANDOM) on its mappings.",
		}
	}
	return nil
}

func storeAdvice(f attr.Flow) []string {
	if !exceeds(f.Stored, f.Written, wasteFactor) {
		return nil
	}
	finding := fmt.Sprintf("It stores %d times what it writes.", f.Stored/f.Written)
	if f.Written < f.Writes*rfs.BlockSize {
		return []string{finding, "  Each small write is stored by itself. Buffer records, sync and close less often, and give each node its own file."}
	}
	return []string{finding, "  Scattered writes store the bytes around them, too. Write in order and in pieces of 1 MiB, into new files."}
}
