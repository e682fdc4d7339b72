package twin

import (
	"sync/atomic"
	"time"
)

// A death kills a program or its mount asynchronously, so it usually strikes in the middle of a call.
//
//   - kill PROGRAM MICROSECONDS    the program dies that much later
//   - crash PROGRAM MICROSECONDS   its mount does
type death struct {
	ofMount bool
	begun   atomic.Bool // from now on the program's steps may fail in any way
	done    chan struct{}
}

func (g *generator) addDeath(who string) {
	g.addFor(judge, pick(g, "crash", "kill"), who, g.IntN(pick(g, 300, 3000, 3000, 30000)))
}

// crashedBy returns the mounts that the steps crash.
func crashedBy(steps []Step) map[int]bool {
	crashed := map[int]bool{}
	for _, s := range steps {
		if s.Who == judge && s.Call == "crash" {
			crashed[mountOf(s.program())] = true
		}
	}
	return crashed
}

// doom schedules the death that a kill or crash step describes.
func (r *run) doom(s Step) (*death, error) {
	p, err := r.program(programKey{who: s.Args[0]})
	if err != nil {
		return nil, err
	}
	m, err := r.mount(mountOf(s.Args[0]))
	if err != nil {
		return nil, err
	}
	d := &death{ofMount: s.Call == "crash", done: make(chan struct{})}
	time.AfterFunc(time.Duration(s.num(1))*time.Microsecond, func() {
		defer close(d.done)
		if d.begun.Store(true); d.ofMount {
			m.kill()
		}
		p.kill()
	})
	return d, nil
}

// hasBegun reports whether the killing has started. d may be nil.
func (d *death) hasBegun() bool { return d != nil && d.begun.Load() }
