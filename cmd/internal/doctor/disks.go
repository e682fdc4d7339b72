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
	"rfs/node/health"
)

// examineDisks asks the targets that are up how they read and discard. Only a daemon can tell, because its unit or
// container may forbid what this process can do.
func (f *Facts) examineDisks(ctx context.Context, c *node.Cluster) {
	m := c.Meta.CachedMap()
	names := m.TargetNames()
	ids := slices.DeleteFunc(slices.Collect(maps.Keys(names)), func(id rfs.TargetID) bool { return !m.IsUp(id) })
	f.ReadMethods, f.Discards = map[string][]string{}, map[vfs.Discards][]string{}
	for i, st := range connect.TargetStats(ctx, c, m, ids) {
		if st != nil {
			method := vfs.ReadMethod(st.ReadMethod).String()
			f.ReadMethods[method] = append(f.ReadMethods[method], names[ids[i]])
			way := vfs.Discards(st.Discards)
			f.Discards[way] = append(f.Discards[way], names[ids[i]])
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

// discards reports the targets whose drives may never learn of freed space.
func (f *Facts) discards() *Check {
	for _, x := range []struct {
		way         vfs.Discards
		severity    health.Severity
		why, remedy string
	}{
		{vfs.DiscardsRefused, health.Warning, "the device takes no discards",
			"`lsblk --discard` there shows the layer that drops them; LUKS needs the option discard in /etc/crypttab"},
		{vfs.DiscardsDenied, health.Warning, "rfsd lacks CAP_SYS_ADMIN", "mount the disks with -o discard"},
		{vfs.DiscardsUnbounded, health.Info, "rfsd does not trim XFS before Linux 6.10",
			"mount the disks with -o discard, or check that fstrim.timer is enabled there"},
		{vfs.DiscardsBySystem, health.Info, "rfsd does not trim the root file system",
			"check that fstrim.timer is enabled there, or give each target a disk of its own"},
		{vfs.DiscardsSwitchedOff, health.Info, "storage.discard is false", "remove that key, unless the drives suffer from discards"},
	} {
		if targets := f.Discards[x.way]; len(targets) > 0 {
			return found(x.severity, x.remedy, "%d of the targets cannot tell their drives about freed space, such as %s: %s",
				len(targets), slices.Min(targets), x.why)
		}
	}
	if n := len(f.Discards[vfs.DiscardsByTrim]) + len(f.Discards[vfs.DiscardsByMount]); n > 0 {
		return fine("%d of the targets tell their drives about freed space", n)
	}
	return nil
}
