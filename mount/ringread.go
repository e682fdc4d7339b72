package mount

import (
	"context"
	"sync"

	"rfs/internal/ring/hub"
)

func (rs *rings) Read(ctx context.Context, by hub.Program, ops []hub.Op) {
	var others sync.WaitGroup
	defer others.Wait()
	for i := range ops[1:] {
		others.Go(func() { rs.read(ctx, by, &ops[i+1]) })
	}
	rs.read(ctx, by, &ops[0])
}
