package filecost

import (
	"bytes"
	"errors"
	"runtime/pprof"
	"slices"
	"strings"
	"time"

	"github.com/google/pprof/profile"

	"rfs/internal/host"
)

// The label that says for which end a goroutine works, and its values.
const endLabel, clientEnd, serverEnd = "end", "client", "server"

// record returns the CPU profile and the CPU time of this process during load.
func record(load func() error) (data []byte, cpu time.Duration, _ error) {
	var out bytes.Buffer
	if err := pprof.StartCPUProfile(&out); err != nil {
		return nil, 0, err
	}
	before, err1 := host.ProcessCPU()
	err := load()
	after, err2 := host.ProcessCPU()
	pprof.StopCPUProfile()
	return out.Bytes(), after - before, errors.Join(err, err1, err2)
}

// addProfile splits the CPU time among the ends, in proportion to their samples in a profile. Go's scheduler and
// garbage collector work for neither end, so each end gets half of their time, although the simulated adapter causes
// some of it.
func (r *Row) addProfile(data []byte, cpu time.Duration) error {
	p, err := profile.ParseData(data)
	if err != nil {
		return err
	}
	var samples int64
	for _, s := range p.Sample {
		samples += s.Value[0]
	}
	for _, s := range p.Sample {
		var stack []string
		for _, l := range s.Location {
			for _, line := range l.Line {
				stack = append(stack, line.Function.Name)
			}
		}
		r.addSample(strings.Join(s.Label[endLabel], ""), stack, cpu*time.Duration(s.Value[0])/time.Duration(samples))
	}
	return nil
}

// addSample charges d for a stack of functions, whose innermost comes first.
func (r *Row) addSample(end string, stack []string, d time.Duration) {
	in := func(prefix string) bool {
		return slices.ContainsFunc(stack, func(f string) bool { return strings.HasPrefix(f, prefix) })
	}
	cost := map[string]*Cost{clientEnd: &r.Client, serverEnd: &r.Server}[end]
	switch {
	case in("rfs/verbs/sim."), in("runtime/pprof.profileWriter"):
	case in("rfs/internal/vfs") && in("internal/runtime/syscall"):
		r.Disk += d
	case cost == nil:
		r.Client.CPU += d / 2
		r.Server.CPU += d / 2
		r.addRest(partOf(stack), d)
	default:
		cost.CPU += d
		if in("rfs/internal/base/crc.") || in("rfs/erasure.") || copiesPayload(stack) {
			cost.Needed += d
		} else {
			r.addRest(partOf(stack), d)
		}
	}
}

// copiers are the functions that copy a file's bytes between the program and the arena.
var copiers = []string{
	"rfs/client/internal/stripebuf.CopyShard",
	"rfs/client/internal/stripeio.(*Fetch).copyTo",
	"rfs/client/internal/stripeio.(*Batch).deliver",
}

func copiesPayload(stack []string) bool {
	return len(stack) > 1 && stack[0] == "runtime.memmove" &&
		slices.ContainsFunc(copiers, func(f string) bool { return strings.HasPrefix(stack[1], f) })
}
