package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"rfs"
)

// scrubs reports the targets whose scrub is overdue, and bad data that has not been repaired yet.
func scrubs(p *Picture) (out []Problem) {
	byName := func(a, b rfs.TargetID) int { return cmp.Compare(p.names[a], p.names[b]) }
	for _, id := range slices.SortedFunc(maps.Keys(p.Scrubs), byName) {
		s, name, node := p.Scrubs[id], p.names[id], rfs.NodeID{}
		if n := p.Map.NodeOf(id); n != nil {
			node = n.ID
		}
		if s.Late {
			due := s.Pass.Begun.Add(s.Every)
			out = append(out, Problem{Severity: Warning, Name: "scrub_late", Subject: name, Node: node, Since: &due,
				Text:   fmt.Sprintf("target %s has not checked all of its data in time", name),
				Remedy: "check it now", Command: "rfs target scrub " + Quote(name)})
		}
		for _, f := range s.Found {
			if f.Repaired {
				continue
			}
			out = append(out, Problem{Severity: Critical, Name: "data_damaged", Subject: name, Node: node, Since: &f.At,
				Text:   fmt.Sprintf("target %s: %s: stripe %d, shard %d was bad on %s: not repaired yet", name, cmp.Or(p.Paths[f.Key.Inode], "object "+f.Key.Inode.String()), f.Key.Stripe, f.Key.Shard, f.At.Format(time.DateTime)),
				Remedy: "start the targets that are down, or restore the file; then check the target again", Command: "rfs target scrub --wait " + Quote(name)})
		}
	}
	return out
}
