package twin

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

func (g *generator) lockFile() {
	f, who := g.file(), [2]string{g.anyone(), g.anyone()}
	h := [2]string{g.openFile(who[0], f, "rw"), g.openFile(who[1], f, "rw")}
	family := pick(g, "flock", "", "ofd")
	for range 3 + g.IntN(4) {
		switch i := g.IntN(2); {
		case g.oneIn(8):
			g.addFor(who[i], "open", h[i], f, "rw")
		case family == "flock":
			g.addFor(who[i], "flock", h[i], pick(g, "r", "w", "u"))
		case g.oneIn(4):
			g.addFor(who[i], "lock", h[i], family+"get", pick(g, "r", "w"), g.IntN(10), g.IntN(10))
		default:
			g.addFor(who[i], "lock", h[i], family+"set", pick(g, "r", "w", "w", "u"), g.IntN(10), g.IntN(10))
		}
	}
}

// circle creates a deadlock: programs wait for each other's locks, on one file or on several. Exactly one of them must
// get EDEADLK, and all others must get their lock.
func (g *generator) circle() {
	var who, files []string
	victims := g.newName(".", "victims")
	for _, i := range g.Perm(len(programs))[:2+g.IntN(3)] {
		who, files = append(who, programs[i:i+1]), append(files, g.newName(".", "locks"))
		if len(files) > 1 && g.oneIn(2) {
			files[len(files)-1] = files[0]
		}
	}
	for _, f := range append(files, victims) {
		g.addFor("a", "put", f, 0, 0)
		g.addFor("a", "chmod", f, "0666")
	}
	for i, w := range who {
		g.addFor(w, "open", "wanted", files[(i+1)%len(who)], "rw")
		g.addFor(w, "open", "held", files[i], "rw")
		for range pick(g, 1, 1, 6) { // a mount that locks a file repeatedly is granted local locks
			g.addFor(w, "lock", "held", "set", "u", i, 1)
			g.addFor(w, "lock", "held", "set", "w", i, 1)
		}
	}
	for i, w := range who {
		g.addFor(w, "request", "wanted", (i+1)%len(who), "held", victims)
	}
	for _, w := range who {
		g.addFor(w, "await")
	}
	g.add("get", victims)
}

// deadWaiter kills a program while it waits for a lock. Its request must not get the lock.
func (g *generator) deadWaiter() {
	f, waiter := g.newName(".", "locks"), pick(g, "b", "A")
	g.addFor("a", "open", "held", f, "rw,creat")
	g.addFor("a", "chmod", f, "0666")
	g.addFor("a", "lock", "held", "set", "w", 0, 0)
	g.addFor(waiter, "open", "wanted", f, "rw")
	g.addFor(waiter, "request", "wanted", 0, "wanted", f)
	g.addFor("c", "open", "wanted", f, "rw")
	g.kill(waiter)
	g.addFor("a", "close", "held")
	g.addFor("c", "lock", "wanted", "set", "w", 0, 0)
}

func (c *caller) flock() error {
	return unix.Flock(c.fd(0), map[string]int{"r": unix.LOCK_SH, "w": unix.LOCK_EX, "u": unix.LOCK_UN}[c.Args[1]]|unix.LOCK_NB)
}

// lock sets or queries an fcntl lock. For a query it reports only whether there is a conflict, because POSIX does not
// specify which of several conflicting locks is returned.
func (c *caller) lock() error {
	cmd := map[string]int{"set": unix.F_SETLK, "get": unix.F_GETLK, "ofdset": unix.F_OFD_SETLK, "ofdget": unix.F_OFD_GETLK}[c.Args[1]]
	l := unix.Flock_t{Type: map[string]int16{"r": unix.F_RDLCK, "w": unix.F_WRLCK, "u": unix.F_UNLCK}[c.Args[2]], Start: int64(c.num(3)), Len: int64(c.num(4))}
	err := unix.FcntlFlock(uintptr(c.fd(0)), cmd, &l)
	if err == nil && strings.HasSuffix(c.Args[1], "get") && l.Type != unix.F_UNLCK {
		return unix.EAGAIN
	}
	return err
}

// request waits in the background for the lock on one byte, and then unlocks both files. Timing decides which request
// of a deadlock gets EDEADLK. So the victim does not fail, but appends a byte to a file that counts the victims. It
// leaves that to await, since a mount that is killed between two steps must have no change under way.
func (c *caller) request() error {
	wanted, off, held, victims := c.fd(0), c.num(1), c.fd(2), c.Args[3]
	done := make(chan func() error, 1)
	c.requested = done
	go func() {
		err := error(unix.EINTR)
		for errors.Is(err, unix.EINTR) { // docs/user/posix.md: any signal ends the wait
			err = unix.FcntlFlock(uintptr(wanted), unix.F_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK, Start: int64(off), Len: 1})
		}
		isVictim := errors.Is(err, unix.EDEADLK)
		if isVictim {
			err = nil
		}
		for _, fd := range []int{wanted, held} {
			err = errors.Join(err, unix.FcntlFlock(uintptr(fd), unix.F_SETLK, &unix.Flock_t{Type: unix.F_UNLCK}))
		}
		done <- func() error {
			if err != nil || !isVictim {
				return err
			}
			return withFile(victims, unix.O_WRONLY|unix.O_APPEND, func(fd int) error { return writeAll(fd, []byte{1}) })
		}
	}()
	return nil
}

// await gives the result of the last request.
func (c *caller) await() error {
	done := c.requested
	if c.requested = nil; done == nil {
		return nil
	}
	select {
	case finish := <-done:
		return finish()
	case <-time.After(patience / 4):
		return fmt.Errorf("the request still waits after %v", patience/4)
	}
}
