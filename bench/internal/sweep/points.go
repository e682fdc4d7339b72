package sweep

import (
	"slices"
	"strings"

	"rfs/internal/cli"
	"rfs/internal/config"
)

// A Point is one way to use files: a workload, with a value on each axis.
type Point struct {
	Workload string `json:"workload"`
	Size     int64  `json:"size"` // of a file, in bytes
	Call     int64  `json:"call"` // bytes of a read or write
	Order    string `json:"order"`
	Way      string `json:"way"`
	Open     string `json:"open"`
	Age      string `json:"age"`
	Place    string `json:"place"`
	Second   string `json:"second"`
}

// The values of the axes that have no order. The command's help explains them.
const (
	forward, backward, strided, random = "forward", "backward", "strided", "random"
	syscalls, stdio, mapping           = "syscall", "stdio", "mmap"
	readOnly, writeOnly, readWrite     = "O_RDONLY", "O_WRONLY", "O_RDWR"
	truncate, appending, direct        = "O_TRUNC", "O_APPEND", "O_DIRECT"
	absent, fresh, old                 = "absent", "new", "old"
	synced, cloned, snapshot           = "synced", "cloned", "snapshot"
	plain, inJob, userQuota            = "plain", "job", "user"
	nobody, hasRead, reader, writer    = "none", "has-read", "reader", "writer"
)

const (
	kib, mib, gib = 1 << 10, 1 << 20, 1 << 30
	block         = 4 * kib // O_DIRECT needs multiples of it
	largestCall   = 4 * mib
)

// A workload is the centre from which the sweep walks along each axis.
type workload struct {
	name             string
	size, call       int64
	order, open, age string
	least, most      int64 // its range of file sizes
	calls            int64 // maximum number of calls between an open and its close
	oneFile          bool  // all opens are of the same file
}

var workloads = []workload{
	{"read-files", 16 * kib, mib, forward, readOnly, old, kib, 8 * mib, 1024, false},
	{"read-stream", 16 * mib, mib, forward, readOnly, old, 8 * mib, gib, 1024, false},
	{"read-samples", 16 * mib, block, random, readOnly, old, mib, gib, 128, true},
	{"write-files", 16 * kib, mib, forward, writeOnly, absent, kib, 8 * mib, 1024, false},
	{"overwrite-files", 16 * kib, mib, forward, truncate, old, kib, 8 * mib, 1024, false},
	{"write-stream", 16 * mib, mib, forward, writeOnly, absent, 8 * mib, gib, 1024, false},
	{"update", 16 * mib, block, random, readWrite, old, mib, gib, 128, true},
	{"append-lines", 16 * kib, 64, forward, appending, old, kib, 8 * mib, 1, true},
}

func (w workload) centre() Point {
	return Point{w.name, w.size, w.call, w.order, syscalls, w.open, w.age, plain, nobody}
}

func (p Point) workload() workload {
	return workloads[slices.IndexFunc(workloads, func(w workload) bool { return w.name == p.Workload })]
}

func (p Point) writes() bool { return p.workload().open != readOnly }

// blocks returns the number of calls that would cover a file.
func (p Point) blocks() int64 { return (p.Size + p.Call - 1) / p.Call }

// calls returns the number of calls between an open and its close.
func (p Point) calls() int64 { return min(p.blocks(), p.workload().calls) }

// opens returns how often a point opens a file: often enough to be measured, within a budget of bytes and calls.
func (p Point) opens() int {
	const most, bytes, calls = 64, 16 * mib, 2048
	if w := p.workload(); w.oneFile {
		return int(max(most/w.calls, 1))
	}
	return int(max(min(most, bytes/p.Size, calls/p.calls()), 1))
}

func (p Point) files() int {
	if p.workload().oneFile {
		return 1
	}
	return p.opens()
}

// possible reports whether a program can do what the point says.
func (p Point) possible() bool {
	if !p.writes() && (p.Age == absent || p.Age == snapshot && (p.Open == readWrite || p.Second == writer)) {
		return false
	}
	switch p.Open {
	case readOnly:
		return !p.writes()
	case readWrite:
		return true
	case appending:
		return p.writes() && p.Order == forward && p.Way != mapping
	case direct:
		return p.Way == syscalls && p.Size%block == 0 && p.Call%block == 0
	}
	return p.writes()
}

// An axis is a field of Point. It has either sizes or words.
type axis struct {
	name  string
	size  func(*Point) *int64
	sizes []int64
	word  func(*Point) *string
	words []string
}

var axes = []axis{
	{name: "size", size: func(p *Point) *int64 { return &p.Size }, sizes: fileSizes()},
	{name: "call", size: func(p *Point) *int64 { return &p.Call },
		sizes: []int64{16, 64, 256, kib, 4 * kib, 16 * kib, 64 * kib, 256 * kib, mib, largestCall}},
	{name: "order", word: func(p *Point) *string { return &p.Order }, words: []string{forward, backward, strided, random}},
	{name: "way", word: func(p *Point) *string { return &p.Way }, words: []string{syscalls, stdio, mapping}},
	{name: "open", word: func(p *Point) *string { return &p.Open },
		words: []string{readOnly, writeOnly, readWrite, truncate, appending, direct}},
	{name: "age", word: func(p *Point) *string { return &p.Age }, words: []string{absent, fresh, old, synced, cloned, snapshot}},
	{name: "place", word: func(p *Point) *string { return &p.Place }, words: []string{plain, inJob, userQuota}},
	{name: "second", word: func(p *Point) *string { return &p.Second }, words: []string{nobody, hasRead, reader, writer}},
}

// fileSizes returns the values of the size axis. File systems switch strategies at powers of two, and in a large step
// the extra bytes would hide the cost of a switch. So the middle range has one size just below each power, and one
// just above.
func fileSizes() []int64 {
	list := []int64{kib, 2 * kib, 4 * kib, 8 * kib, 16 * kib, 32 * kib}
	for n := int64(64 * kib); n <= 4*mib; n *= 2 {
		list = append(list, n-n/16, n+n/16)
	}
	return append(list, 8*mib, 16*mib, 32*mib, 64*mib, 256*mib, gib)
}

func (a axis) value(p Point) string {
	if a.size != nil {
		return config.Size{Bytes: *a.size(&p)}.String()
	}
	return *a.word(&p)
}

// through returns the points that differ from centre only on this axis, including centre. It omits points that would
// behave the same as another point.
func (a axis) through(centre Point) (line []Point) {
	p, w := centre, centre.workload()
	for _, word := range a.words {
		if *a.word(&p) = word; p.Order == centre.Order || p.calls() > 1 {
			line = append(line, p)
		}
	}
	if a.size == nil {
		return line
	}
	sizes := append(slices.Clone(a.sizes), *a.size(&centre))
	slices.Sort(sizes)
	for _, size := range slices.Compact(sizes) {
		*a.size(&p) = size
		inRange := p.Size == centre.Size || w.least <= p.Size && p.Size <= w.most
		if inRange && (p.Call == centre.Call || p.Call < p.Size) {
			line = append(line, p)
		}
	}
	return line
}

// set applies a setting such as "age=cloned" to the point.
func (p *Point) set(setting string) error {
	name, value, _ := strings.Cut(setting, "=")
	i, err := indexOf("axis", name, AxisNames())
	if err != nil {
		return err
	}
	a := axes[i]
	if a.size == nil {
		if i, err = indexOf(a.name, value, a.words); err == nil {
			*a.word(p) = a.words[i]
		}
		return err
	}
	size, err := config.ParseSize(value)
	if err != nil {
		size, err = config.ParseSize(value + "B")
	}
	if most := (config.Size{Bytes: slices.Max(a.sizes)}); err != nil || size.Bytes < 1 || size.Bytes > most.Bytes {
		return cli.Usage("%s: want a size from 1B to %s, like %s=4KiB", setting, most, a.name)
	}
	*a.size(p) = size.Bytes
	return nil
}

func indexOf(kind, name string, all []string) (int, error) {
	i := slices.IndexFunc(all, func(s string) bool { return strings.EqualFold(s, strings.TrimSpace(name)) })
	if i < 0 {
		return 0, cli.Usage("there is no %s %q: want one of %s", kind, name, strings.Join(all, ", "))
	}
	return i, nil
}

// Settings returns the values of the point, as Options.At takes them.
func (p Point) Settings() string {
	var list []string
	for _, a := range axes {
		list = append(list, a.name+"="+a.value(p))
	}
	return strings.Join(list, ",")
}

// AxisNames returns the words for Options.Axes.
func AxisNames() (names []string) {
	for _, a := range axes {
		names = append(names, a.name)
	}
	return names
}

// WorkloadNames returns the words for Options.Workloads.
func WorkloadNames() (names []string) {
	for _, w := range workloads {
		names = append(names, w.name)
	}
	return names
}

// Settings returns the words for Options.At, without the sizes.
func Settings() (list []string) {
	for _, a := range axes {
		for _, word := range a.words {
			list = append(list, a.name+"="+word)
		}
	}
	return list
}
