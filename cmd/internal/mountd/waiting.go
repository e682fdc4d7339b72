package mountd

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/config"
	"rfs/node"
)

// A command that runs longer than firstNotice prints to standard error why the metadata service does not answer. It
// checks again after each noticeInterval, and prints the reason if it has changed.
const (
	firstNotice    = 700 * time.Millisecond
	noticeInterval = time.Minute
)

// ExplainWait prints why the metadata service does not answer, until ctx ends or a replica answers.
func ExplainWait(ctx context.Context, w io.Writer, cfg config.Client) {
	last := ""
	for wait := firstNotice; ; wait = noticeInterval {
		if pause.For(ctx, wait); ctx.Err() != nil {
			return
		}
		err := node.Reach(ctx, cfg)
		if err == nil || ctx.Err() != nil {
			return
		}
		if text := err.Error(); text != last {
			last = text
			fmt.Fprintf(w, "rfs: the metadata service does not answer; rfs keeps trying:\n  %s\n", strings.ReplaceAll(text, "\n", "\n  "))
		}
	}
}
