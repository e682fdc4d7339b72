package health

import (
	"fmt"
	"time"

	"rfs/internal/host"
	"rfs/raftmeta/attr"
)

// clients reports the clients that block others, because they do not give back a cached file or directory.
func clients(p *Picture) (out []Problem) {
	for i := range p.Replicas {
		for _, h := range p.Replicas[i].HoldUps {
			out = append(out, p.holdUp(&h))
		}
	}
	return out
}

func (p *Picture) holdUp(h *attr.HoldUp) Problem {
	what := p.path(h.Inode)
	if h.Recalls > 1 {
		what += fmt.Sprintf(" and %d more", h.Recalls-1)
	}
	since := p.Now.Add(-h.Waited).Round(time.Second)
	x := Problem{Severity: Warning, Name: "client_holds_up", Subject: h.Client, Since: &since,
		Text:    fmt.Sprintf("others wait for client %s, which does not give back %s", h.Client, what),
		Remedy:  fmt.Sprintf("see whose process it is, and whether it or its host hangs; `rfs client evict %d` ends it, and loses what it has not written", h.Session),
		Command: "rfs client ls"}
	if node, pid := host.SplitProcess(h.Client); pid != "" {
		x.Command = on(node, "ps -o user,lstart,args -p "+Quote(pid))
	}
	return x
}
