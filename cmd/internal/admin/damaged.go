package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"rfs/internal/cli"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/metapb"
)

// Damage is what `rfs damaged ls` adds to a FoundFile.
type Damage struct {
	Kind     string `json:"kind"`     // lost, doubtful or unsynced
	Offset   int64  `json:"offset"`   // no damage is known before it
	Accepted bool   `json:"accepted"` // it raises no alarm any more
}

func (d *Damage) String() string {
	if d.Accepted {
		return fmt.Sprintf("%s, from offset %d on (accepted)", d.Kind, d.Offset)
	}
	return fmt.Sprintf("%s, from offset %d on", d.Kind, d.Offset)
}

// FindDamaged prints the damaged files of a scope.
func (s *Search) FindDamaged(ctx context.Context, p *subtree.Scope, filter *metapb.Filter, out *FileList) error {
	kinds := map[metapb.Damage_Cause]string{metapb.Damage_UNSYNCED: "unsynced", metapb.Damage_DOUBTFUL: "doubtful"}
	return s.scan(ctx, p, &metapb.Scan{Filter: filter, Attrs: true}, func(h subtree.Hit) error {
		f, x := foundFile(p, h), h.GetDamage()
		if x == nil { // it has ignored the filter
			return errors.New("a metadata replica has an older release, which records no damage: run `rfs fsck`")
		}
		s.Counter.End()
		f.Damage = &Damage{cmp.Or(kinds[x.GetCause()], "lost"), x.GetFrom(), x.GetAccepted()}
		return out.Add(f)
	}, nil)
}

// DamageError returns an error with an exit code if the list has a file.
func (l *FileList) DamageError() error {
	if l.count == 0 {
		return nil
	}
	return cli.WithCode(fmt.Errorf("%s: `rfs damaged --help` says what to do", cli.Count(l.count, "damaged file")),
		cli.ExitCorrupt)
}
