package mountd

import (
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"

	"golang.org/x/sys/unix"

	"rfs/internal/handover"
)

// Whoever starts `rfs mount` in the foreground takes its exit for the end of the mount, and systemd would kill the
// successor. So that first process stays after an upgrade, as a stand-in. A socket connects it to the process that serves:
//
//	an Answer with a PID    that process serves now, and gets the stand-in's signals
//	one without             the mount has ended, and the stand-in exits with its error
//	the stand-in's death    unmounts

func inForeground() bool { return os.Getenv(ReadyFD) == "" }

// prepareStandIn makes the socket, if this process has to stay.
func (p *process) prepareStandIn() error {
	if !inForeground() || p.standIn != nil {
		return nil
	}
	ours, theirs, err := handover.Pair()
	if err != nil {
		return err
	}
	defer theirs.Close()
	fd, err := unix.FcntlInt(theirs.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if p.standsIn = ours; err == nil {
		p.standIn, err = handover.Conn(fd)
	}
	return err
}

func (p *process) tellStandIn(a handover.Answer) {
	if p.standIn != nil {
		_ = handover.Send(context.Background(), p.standIn, a, nil) // it may have been killed
	}
}

// endWithStandIn returns a context that also ends when the stand-in dies.
func (p *process) endWithStandIn(ctx context.Context) context.Context {
	if p.standIn == nil {
		return ctx
	}
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		_, _ = io.Copy(io.Discard, p.standIn)
	}()
	return ctx
}

// standInUntilEnd passes signals on until the mount has ended. ctx ends with the first one.
func (p *process) standInUntilEnd(ctx context.Context) error {
	p.close()
	p.m, p.fs = nil, nil
	debug.FreeOSMemory()
	news := make(chan handover.Answer)
	go func() {
		for more := true; more; {
			var a handover.Answer
			if _, err := handover.Receive(context.Background(), p.standsIn, &a); err != nil {
				a.Error = "the mount's process has died: unmount, and mount again"
			}
			more = a.PID != 0
			news <- a
		}
	}()
	first, later := ctx.Done(), make(chan os.Signal, 1)
	defer signal.Stop(later)
	a := <-news
	for a.PID != 0 {
		select {
		case a = <-news:
			continue
		case <-first:
			first = nil
			signal.Notify(later, endSignals...)
		case <-later:
		}
		if err := syscall.Kill(a.PID, syscall.SIGTERM); errors.Is(err, syscall.ESRCH) { // it has just passed the mount on
			a, first = <-news, ctx.Done()
		}
	}
	return handover.Error(a.Error)
}
