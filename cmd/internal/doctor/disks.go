package doctor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"rfs"
	"rfs/internal/connect"
	"rfs/internal/vfs"
	"rfs/node"
)

// examineDisks asks the targets that are up how they read. Only a daemon can tell, because its unit or container may
// forbid what this process can do.
func (f *Facts) examineDisks(ctx context.Context, c *node.Cluster) {
	m := c.Meta.CachedMap()
	names := m.TargetNames()
	ids := slices.DeleteFunc(slices.Collect(maps.Keys(names)), func(id rfs.TargetID) bool { return !m.IsUp(id) })
	f.ReadMethods = map[string][]string{}
	for i, st := range connect.TargetStats(ctx, c, m, ids) {
		if st != nil {
			method := vfs.ReadMethod(st.ReadMethod).String()
			f.ReadMethods[method] = append(f.ReadMethods[method], names[ids[i]])
		}
	}
}

// disks never finds a fault, because sites switch io_uring off on purpose.
func (f *Facts) disks() *Check {
	var all []string
	for _, method := range slices.Sorted(maps.Keys(f.ReadMethods)) {
		targets := f.ReadMethods[method]
		text := fmt.Sprintf("%d by %s", len(targets), method)
		if len(f.ReadMethods) > 1 {
			text += ", such as " + slices.Min(targets)
		}
		all = append(all, text)
	}
	if len(all) == 0 {
		return nil
	}
	return fine("targets read: %s", strings.Join(all, "; "))
}
