package mountd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/handover"
	"rfs/internal/host"
	"rfs/internal/version"
)

// TakeOverFlag makes `rfs mount` a successor, whose predecessor is at descriptor 3. A release that cannot take a mount
// over refuses the flag, and so does not mount a second time.
const TakeOverFlag = "take-over"

const (
	// joinTime is how long a successor may take to open its session.
	joinTime = 30 * time.Second
	// dismissTime is how long it may take to end that again.
	dismissTime = 2 * time.Second
)

// A successor is the process that is to take the mount over.
type successor struct {
	cmd    *exec.Cmd
	conn   *net.UnixConn
	exited chan struct{}
	joined handover.Answer
}

// upgrade carries out an order, and reports whether a successor serves the mount now.
func (p *process) upgrade(ctx context.Context, o order) bool {
	c, to := o.conn, o.Upgrade
	defer c.Close()
	asked, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		_, _ = io.Copy(io.Discard, c)
		cancel(errors.New("the command has ended"))
	}()
	a, err := p.passTo(asked, to)
	if err != nil {
		reason, _, _ := strings.Cut(err.Error(), "\n") // each open file may have failed
		if reason = "the old process goes on serving: " + reason; ctx.Err() != nil || pause.IsOver(p.m.Done()) {
			reason = "the mount is ending"
		}
		a.Error = fmt.Sprintf("upgrade %s: %s", p.m.Point(), reason)
		p.log.Warn("the upgrade has failed", "program", to.Program, "err", reason)
	}
	if a.PID != 0 && ctx.Err() != nil && p.standsIn == nil { // the signal was meant for the mount
		_ = syscall.Kill(a.PID, syscall.SIGTERM)
	}
	_ = handover.Send(context.WithoutCancel(ctx), c, a, nil) // the command may be gone
	return a.PID != 0
}

// passTo passes the mount to a new process. The answer has no PID if this one keeps it.
func (p *process) passTo(ctx context.Context, to handover.Upgrade) (none handover.Answer, _ error) {
	if needed, err := p.checkProgram(to); !needed {
		return none, err
	}
	s, err := p.start(to.Program)
	if err != nil {
		return none, err
	}
	defer s.conn.Close()
	var paused time.Time
	if err = p.invite(ctx, s); err == nil {
		paused, err = p.m.HandOver(ctx, s.conn, s.joined.Session, s.joined.Nonce, func() { p.dismiss(s) })
	} else {
		p.dismiss(s)
	}
	if errors.Is(err, handover.ErrGone) && pause.IsOver(s.exited) {
		return none, fmt.Errorf("%s has ended (%v): see the mount's log", to.Program, s.cmd.ProcessState)
	} else if err != nil {
		return none, err
	}
	a := handover.Answer{Point: p.m.Point(), Former: version.Get().String(), Version: s.joined.Version, PID: s.cmd.Process.Pid}
	p.tellStandIn(handover.Answer{PID: a.PID})
	p.stopListening()
	p.stopMetrics()
	left := handover.Answer{Error: handover.Text(p.fs.End())}
	_ = s.conn.SetDeadline(time.Time{}) // the next call fails for the same reason
	if _, err := handover.Ask(context.WithoutCancel(ctx), s.conn, left, nil); err != nil {
		a.Error = fmt.Sprintf("upgrade %s: the new process has died after it took the mount: see its log", a.Point)
		p.log.Error("the new process has died after it took the mount, which ends unless that had started its holder", "pid", a.PID)
		return a, nil
	}
	a.Pause = time.Since(paused)
	p.log.Info("a new process serves the mount", "pid", a.PID, "version", a.Version, "pause", a.Pause)
	return a, nil
}

// checkProgram reports whether a successor is to be started.
func (p *process) checkProgram(to handover.Upgrade) (needed bool, _ error) {
	program, err := os.Stat(to.Program)
	if err != nil {
		return false, err
	}
	if own, err := os.Stat("/proc/self/exe"); to.IfOther && err == nil && os.SameFile(own, program) {
		return false, nil
	}
	if device, _ := deviceOf(to.Program); device == p.offer.Device {
		return false, fmt.Errorf("%s lies on the mount itself: copy it to a local disk", to.Program)
	}
	return p.hides == nil, p.hides
}

// checkHidden fails if the mount is about to hide a file that a successor opens, which would then wait for itself.
func (p *process) checkHidden() error {
	program, _ := os.Executable()
	logs, _ := logDir()
	t, point := &p.cfg.Transport, filepath.Clean(host.RealPath(p.Dir))+"/"
	for _, path := range []string{program, cmp.Or(p.opts.Log, logs), p.opts.Config, p.opts.CacheDir, p.cfg.KeyFile, t.TLSCert, t.TLSKey, t.TLSCA} {
		if path != "" && strings.HasPrefix(filepath.Clean(host.RealPath(path))+"/", point) {
			return fmt.Errorf("the mount hides %s, which a new process needs: put that elsewhere, and mount again", path)
		}
	}
	return nil
}

func (p *process) start(program string) (*successor, error) {
	conn, theirs, err := handover.Pair()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	cmd := exec.Command(program, slices.Concat([]string{"mount", "--" + TakeOverFlag}, p.Flags, []string{"--", p.m.Point()})...)
	cmd.ExtraFiles, cmd.Stderr, cmd.SysProcAttr = []*os.File{theirs}, os.Stderr, &syscall.SysProcAttr{Setsid: true}
	cmd.Env = successorEnv()
	if err := cmd.Start(); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	s := &successor{cmd: cmd, conn: conn, exited: make(chan struct{})}
	go func() {
		defer close(s.exited)
		_ = cmd.Wait() // ProcessState has the result
	}()
	return s, nil
}

// invite returns when the successor has a session. Programs go on meanwhile.
func (p *process) invite(ctx context.Context, s *successor) (err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, joinTime, fmt.Errorf("the new process has no session after %v: see `rfs status`", joinTime))
	defer cancel()
	if err := p.prepareStandIn(); err != nil {
		return err
	}
	offer, fds := p.offer, handover.Descriptors{}
	if offer.End, offer.StandIn = 0, 0; p.end != nil {
		offer.End = fds.AddConn(p.end)
	}
	if p.standIn != nil {
		offer.StandIn = fds.AddConn(p.standIn)
	}
	s.joined, err = handover.Ask(ctx, s.conn, offer, fds)
	return err
}

// dismiss ends a successor that has not served, and its session, whose locks and opens would be in the way.
func (p *process) dismiss(s *successor) {
	for _, signal := range []os.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		_ = s.cmd.Process.Signal(signal) // it may have exited
		pause.Until(context.Background(), dismissTime, s.exited)
	}
	if s.joined.Session == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*dismissTime)
	defer cancel()
	if err := p.fs.Cluster.Meta.EndSuccessor(ctx, s.joined.Session, s.joined.Nonce); err != nil {
		p.log.Warn("the session of the new process stays until its lease is over", "err", err)
	}
}
