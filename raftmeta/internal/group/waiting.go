package group

import (
	"sync"

	"rfs/raftmeta/metapb"
)

// waiting holds the proposals that are not applied yet. The loop adds them, and the applier answers them, so that no
// answer waits for the sync of later entries.
type waiting struct {
	mu   sync.Mutex
	byID map[RequestID][]*proposal
}

// add reports whether p is the only request that waits for its command.
func (w *waiting) add(p *proposal) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := append(w.byID[p.id], p)
	w.byID[p.id] = all
	return len(all) == 1
}

// answer answers all requests that wait for some commands.
func (w *waiting) answer(answers ...Answer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, a := range answers {
		for _, p := range w.byID[a.To] {
			p.done <- a.Response
		}
		delete(w.byID, a.To)
	}
}

// refuse answers all requests.
func (w *waiting) refuse(refusal func() *metapb.Response) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, all := range w.byID {
		for _, p := range all {
			p.done <- refusal()
		}
	}
	clear(w.byID)
}
