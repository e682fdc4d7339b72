package subtree

import (
	"context"

	"rfs"
	"rfs/raftmeta/metapb"
)

// Salvage allows reads of the doubtful bytes of the scope's file, and ends the alarm about it.
func (p *Scope) Salvage(ctx context.Context) error {
	switch {
	case p.IsDir:
		return rfs.ErrIsDir
	case len(p.Below) != 1: // the user may not read its directory
		return rfs.ErrAccess
	}
	op := &metapb.SubtreeCommand_Salvage{Salvage: &metapb.Salvage{Name: p.Below[0]}}
	_, err := p.change(ctx, &metapb.SubtreeCommand{Op: op})
	return err
}
