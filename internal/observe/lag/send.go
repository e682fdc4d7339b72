package lag

import (
	"context"
	"encoding/json"
	"time"
)

// A Leader takes encoded Reports. The client of the metadata service is one.
type Leader interface {
	ReportLags(ctx context.Context, reports []byte) error
}

// Send passes the reports of one round to the leader, if there are any. It ignores errors, since the next round repeats them.
func Send(ctx context.Context, to Leader, timeout time.Duration, all []Report) {
	if len(all) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	b, _ := json.Marshal(all) // it cannot fail
	_ = to.ReportLags(ctx, b)
}
