package placement

import "rfs"

// TargetNames returns the display names of all targets, as NODE/TARGET. If several targets have the same name, as a
// disk and its replacement do, the first digits of the id are appended: NODE/TARGET#1a2b3c4d.
func (m *Map) TargetNames() map[rfs.TargetID]string {
	names, count := make(map[rfs.TargetID]string, len(m.Targets)), make(map[string]int, len(m.Targets))
	for i := range m.Targets {
		t := &m.Targets[i]
		node := t.Node.String()[:8]
		if n := m.Node(t.Node); n != nil {
			node = n.Name
		}
		names[t.ID] = node + "/" + t.Name
		count[names[t.ID]]++
	}
	for id, name := range names {
		if count[name] > 1 {
			names[id] = name + "#" + id.String()[:8]
		}
	}
	return names
}
