package harness

import (
	"errors"
	"runtime/metrics"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"rfs/internal/host"
)

// Usage counts the resources that processes have used so far.
type Usage struct {
	CPU      time.Duration `json:"cpu_ns"`
	Syscalls int64         `json:"syscalls"` // only calls that read or write
	Copied   int64         `json:"copied"`   // bytes that the kernel copied for these calls
	Allocs   int64         `json:"allocs"`   // objects on the heap; only of this process
}

// Plus returns the sum of two usages.
func (u Usage) Plus(v Usage) Usage {
	return Usage{u.CPU + v.CPU, u.Syscalls + v.Syscalls, u.Copied + v.Copied, u.Allocs + v.Allocs}
}

// Minus returns the usage since an earlier one.
func (u Usage) Minus(v Usage) Usage {
	return u.Plus(Usage{-v.CPU, -v.Syscalls, -v.Copied, -v.Allocs})
}

// OwnUsage returns the usage of this process.
func OwnUsage() (Usage, error) {
	p, err := procfs.Self()
	if err != nil {
		return Usage{}, err
	}
	out, err1 := ioUsage(p)
	cpu, err2 := host.ProcessCPU()
	out.CPU = cpu
	s := []metrics.Sample{{Name: "/gc/heap/allocs:objects"}}
	metrics.Read(s)
	out.Allocs = int64(s[0].Value.Uint64())
	return out, errors.Join(err1, err2)
}

// UsageOf returns the usage of other processes together.
func UsageOf(pids []int) (sum Usage, err error) {
	for _, pid := range pids {
		p, err := procfs.NewProc(pid)
		if err != nil {
			return sum, err
		}
		u, err1 := ioUsage(p)
		var cpu unix.Timespec
		err2 := unix.ClockGettime(cpuClock(pid), &cpu)
		if err := errors.Join(err1, err2); err != nil {
			return sum, err
		}
		u.CPU = time.Duration(cpu.Nano())
		sum = sum.Plus(u)
	}
	return sum, nil
}

// cpuClock is clock_getcpuclockid(3). This clock counts nanoseconds, whereas /proc has only ticks of 10 ms.
func cpuClock(pid int) int32 { return ^int32(pid)<<3 | 2 }

// A Footprint is what a process holds.
type Footprint struct {
	Memory, Peak int64 // resident bytes: now, and the most so far
	Descriptors  int
}

// FootprintOf returns the footprint of another process.
func FootprintOf(pid int) (Footprint, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return Footprint{}, err
	}
	s, err1 := p.NewStatus()
	n, err2 := p.FileDescriptorsLen()
	return Footprint{int64(s.VmRSS), int64(s.VmHWM), n}, errors.Join(err1, err2)
}

func ioUsage(p procfs.Proc) (Usage, error) {
	n, err := p.IO()
	return Usage{Syscalls: int64(n.SyscR + n.SyscW), Copied: int64(n.RChar + n.WChar)}, err
}
