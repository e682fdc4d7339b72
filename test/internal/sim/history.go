package sim

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	"rfs"
)

// Workers write and read files in grains. Each grain holds the number of its write.
const (
	grain      = 1 << 10
	perBlock   = rfs.BlockSize / grain
	fileGrains = 3 * stripeSize / grain // three stripes
)

// An op is a call that read or changed a file. A write stores its id in its grains, and a truncation stores 0 in all
// grains from off on. A read records the ids that it found in got.
type op struct {
	client    string
	file      int
	read      bool
	id        uint32 // the write's number; 0 for a read or a truncation
	off, n    int    // in grains
	got       []uint32
	call, ret int64 // when it began and returned, as numbers of history.seq
	maybe     bool  // its client died: it took effect by ret, or never
	synced    bool  // its client's fsync returned after it
	forgotten bool  // a write whose clock the metadata service may never hear of (forgotten.go)
	recorded  int64 // when a truncation was given up; 0: it was not
	refused   int   // attempts that failed with ENOSPC; each may still have taken effect
	at, till  time.Duration
}

func (o *op) String() string {
	what := fmt.Sprintf("write %d", o.id)
	switch {
	case o.read:
		what = fmt.Sprint("read ", o.got)
	case o.id == 0:
		what = "truncate"
	}
	if o.maybe {
		what += " (died)"
	}
	if o.forgotten {
		what += " (clock not reported)"
	}
	if o.recorded > 0 {
		what += " (given up)"
	}
	if o.refused > 0 {
		what += fmt.Sprintf(" (refused %d times)", o.refused)
	}
	if o.synced && !o.read {
		what += " (synced)"
	}
	return fmt.Sprintf("%v..%v %s: file %d grains %d+%d: %s", o.at, o.till, o.client, o.file, o.off, o.n, what)
}

// A history records the calls of all clients, with a total order of their starts and returns.
type history struct {
	mu           sync.Mutex
	began        time.Time
	seq          int64
	ids          uint32
	ops          []*op
	names        []*nameOp
	made         []*madeOp
	published    []*publishedOp
	holds        []*holdOp
	sequences    []*sequence
	checkpoints  [clients]checkpoints
	small        []rfs.InodeID        // small files that must be there (small.go)
	removedSmall map[rfs.InodeID]bool // files that were in small and have been removed
	links        sync.Map             // link count of each small file that was given more names
	sizes        sync.Map             // by inode, the bytes that a file was last filled with

	deaths map[string]int64 // when each client was killed last

	dropped []*op // see markDropped
}

// tick returns the next number of the history, and its time. h.mu is held.
func (h *history) tick() (int64, time.Duration) {
	h.seq++
	return h.seq, time.Since(h.began)
}

// begin notes that o begins, and returns it.
func (h *history) begin(o op) *op {
	h.mu.Lock()
	defer h.mu.Unlock()
	o.call, o.at = h.tick()
	h.ops = append(h.ops, &o)
	return &o
}

func (h *history) write() uint32 {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ids++
	return h.ids
}

func (h *history) end(o *op) {
	h.mu.Lock()
	defer h.mu.Unlock()
	o.ret, o.till = h.tick()
}

// forget removes a call that changed nothing. If earlier attempts of the call failed with ENOSPC, they may have
// changed the file, so the call is marked as unsure instead.
func (h *history) forget(o *op) {
	if o.refused > 0 {
		h.markUnsure([]*op{o})
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops = slices.DeleteFunc(h.ops, func(x *op) bool { return x == o })
}

// markUnsure marks calls that were not flushed when their client died. Its writes may take effect or not, and its reads may
// have found writes that no other client will see.
func (h *history) markUnsure(ops []*op) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, o := range ops {
		o.maybe, o.ret = true, 0
	}
}

// endUnsure ends the time in which unsure calls may take effect.
func (h *history) endUnsure() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.seq++
	h.ops = slices.DeleteFunc(h.ops, func(o *op) bool { return o.read && (o.maybe || o.ret == 0) })
	for _, o := range h.ops {
		if o.ret == 0 {
			o.maybe, o.ret, o.till = o.recorded == 0, h.seq, time.Since(h.began)
		}
	}
}

// fill fills a grain with the number of its write and its place in the file.
func fill(p []byte, id uint32, at int) {
	for i := range grain / 8 {
		binary.LittleEndian.PutUint64(p[8*i:], uint64(id)<<32|uint64(at))
	}
}

// parse returns the number of the write in each grain.
func parse(p []byte, off, n int) ([]uint32, error) {
	ids := make([]uint32, n)
	for i := range ids {
		b := p[i*grain : (i+1)*grain]
		word := binary.LittleEndian.Uint64(b)
		ids[i] = uint32(word >> 32)
		if word != 0 && uint32(word) != uint32(off+i) {
			return nil, fmt.Errorf("grain %d has bytes of grain %d of write %d", off+i, uint32(word), ids[i])
		}
		for j := 8; j < len(b); j += 8 {
			if w := binary.LittleEndian.Uint64(b[j:]); w != word {
				return nil, fmt.Errorf("grain %d is torn at byte %d: of write %d, then %d", off+i, j, ids[i], w>>32)
			}
		}
	}
	return ids, nil
}

// A block of a file is a register. It holds the number of the write in each grain.
type block [perBlock]uint32

// A blockOp is the part of an op that concerns one block. It covers the block's grains [from, to).
type blockOp struct {
	*op
	from, to int
	first    int      // index in the file of the block's first grain
	refused  bool     // a try that failed, and may have taken effect
	spares   []uint32 // the writes that a truncation may leave in its grain
}

var blocks = (&porcupine.NondeterministicModel{
	Init: func() []any { return []any{block{}} },
	Step: func(state, input, _ any) []any {
		b, o := state.(block), input.(blockOp)
		was := b
		for i := o.from; i < o.to; i++ {
			if o.read {
				if b[i] != o.got[o.first+i-o.off] {
					return nil
				}
				continue
			}
			b[i] = o.id
		}
		if o.maybe || o.refused || slices.Contains(o.spares, was[o.from]) {
			return []any{b, was}
		}
		return []any{b}
	},
}).ToModel()

// check returns the first block whose history is not linearizable: a read found neither the last completed write nor a
// concurrent one, or two reads disagree.
func (h *history) check() error {
	if err := errors.Join(h.checkNames(), h.checkMade(), h.checkPublished(), h.checkLocks()); err != nil {
		return err
	}
	by := map[[2]int][]porcupine.Operation{}
	for _, o := range h.ops {
		for b := o.off / perBlock; b*perBlock < o.off+o.n; b++ {
			first := b * perBlock
			ops := by[[2]int{o.file, b}]
			from, to := max(o.off-first, 0), min(o.off+o.n-first, perBlock)
			step := to - from
			// Truncations and the writes of dead clients may reach the targets late, and are then ordered before later
			// writes. They are linearizable only byte by byte, so each grain is checked separately.
			if o.maybe || !o.read && o.id == 0 {
				step = 1
			}
			for ; from < to; from += step {
				end := o.ret
				if o.recorded > 0 {
					end = h.over(o, first+from)
				}
				part := blockOp{o, from, from + step, first, false, h.spared(o, first+from)}
				found := o.read || h.found(o, first+from, step)
				if found || !o.maybe {
					ops = append(ops, porcupine.Operation{Input: part, Call: o.call, Return: end})
				}
				if !found {
					continue
				}
				for _, start := range h.again(o, first+from, step) {
					part.from, part.refused = start-first, true
					ops = append(ops, porcupine.Operation{Input: part, Call: o.call, Return: end})
				}
			}
			by[[2]int{o.file, b}] = ops
		}
	}
	for file := range files {
		for b := range fileGrains / perBlock {
			ops := by[[2]int{file, b}]
			switch porcupine.CheckOperationsTimeout(blocks, ops, 10*time.Second) {
			case porcupine.Illegal:
				return fmt.Errorf("file %d block %d: no order of these explains what was read:\n%s", file, b, explain(ops))
			case porcupine.Unknown:
				return fmt.Errorf("file %d block %d: no verdict on %d operations within 10 s", file, b, len(ops))
			}
		}
	}
	return nil
}

// found reports whether any read saw the effect of o in the n grains at off. An uncertain effect that no read saw
// cannot change the verdict, and would only slow the checker down.
func (h *history) found(o *op, off, n int) bool {
	return slices.ContainsFunc(h.ops, func(r *op) bool {
		from, to := max(off, r.off), min(off+n, r.off+r.n)
		return r.read && r.file == o.file && from < to && slices.Contains(r.got[from-r.off:to-r.off], o.id)
	})
}

// again returns those of the n grains at off from which o may have taken effect once more.
// That can happen if an attempt was refused and retried. It can also happen to a write that is concurrent with a
// truncation, because the client rewrites bytes that were cut off before the write returned. More effects from one grain
// on are possible, but would take too long to check.
func (h *history) again(o *op, off, n int) (starts []int) {
	for _, w := range h.ops {
		switch {
		case w == o || w.read || w.file != o.file || w.off >= off+n || off >= w.off+w.n || w.call >= o.ret || o.call >= w.ret:
		case o.refused > 0:
			return []int{off}
		case w.id == 0 && o.id != 0:
			starts = append(starts, max(w.off, off))
		}
	}
	slices.Sort(starts)
	return slices.Compact(starts)
}

// checkSynced checks the files after a power cut of the whole cluster. It returns an error for the first grain that is
// older than a write that a client had synced there.
func (h *history) checkSynced(after [files][]uint32) error {
	for file, got := range after {
		for g, id := range got {
			var till int64 // the latest return of any op that could have written this value
			var by []*op
			for _, o := range h.ops {
				if o.read || o.file != file || g < o.off || g >= o.off+o.n {
					continue
				}
				if by = append(by, o); o.id == id {
					till = max(till, o.ret)
				}
			}
			for _, s := range by {
				if s.synced && !s.maybe && till < s.call {
					return fmt.Errorf("file %d grain %d has %d after the power came back, which is older than what was synced: %v\n%v", file, g, id, s, by)
				}
			}
		}
	}
	return nil
}

// explain lists the shortest prefix of a history that is not linearizable.
func explain(ops []porcupine.Operation) string {
	slices.SortFunc(ops, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
	n := 1
	for n < len(ops) {
		end := ops[n-1].Return
		part := slices.Clone(ops[:n])
		for _, o := range ops[n:] { // writes that had begun by then may have taken effect
			if in := o.Input.(blockOp); o.Call < end && !in.read {
				x := *in.op
				x.maybe, in.op = true, &x
				o.Input, o.Return = in, end+1
				part = append(part, o)
			}
		}
		if porcupine.CheckOperationsTimeout(blocks, part, 10*time.Second) == porcupine.Illegal {
			break
		}
		n++
	}
	end := ops[n-1].Return
	var s strings.Builder
	slices.SortFunc(ops, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	var last *op
	for _, o := range ops {
		if o := o.Input.(blockOp).op; o.call <= end && o != last {
			fmt.Fprintln(&s, " ", o)
			last = o
		}
	}
	return s.String()
}
