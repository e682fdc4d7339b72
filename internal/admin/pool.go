package admin

import (
	"math"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// PoolSpec checks the arguments of `rfs pool create`.
func PoolSpec(name, scheme string, slots int, unit, cell string) (attr.PoolSpec, error) {
	spec := attr.PoolSpec{Name: name, Slots: slots}
	var err error
	if spec.Scheme, err = placement.ParseScheme(scheme); err != nil {
		return spec, cli.Usage("pool create %s: %w", name, err)
	}
	for _, s := range []struct {
		flag, text string
		into       *uint32
	}{{"unit", unit, &spec.Unit}, {"cell", cell, &spec.Cell}} {
		n, err := config.ParseSize(s.text)
		if err != nil || n.Bytes > math.MaxUint32 {
			return spec, cli.Usage("pool create %s: --%s %s: want a size below 4GiB, like 1MiB", name, s.flag, s.text)
		}
		*s.into = uint32(n.Bytes)
	}
	l := rfs.Layout{K: spec.Scheme.K, M: spec.Scheme.M, Unit: spec.Unit, Cell: spec.Cell}
	if err := l.Validate(); err != nil {
		return spec, cli.Usage("pool create %s: %w", name, err)
	}
	if slots < 0 || slots > placement.MaxSlots {
		return spec, cli.Usage("pool create %s: --slots %d: want 1 to %d, or 0 for the default", name, slots, placement.MaxSlots)
	}
	return spec, nil
}
