package subtrees

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/bench/internal/harness"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/tree/subtree"
)

// compare runs two lines by turns, and returns their median times. The lines get the number of the round as $n.
func (s *site) compare(line, base string) (took, baseTook time.Duration, _ error) {
	var all [2][]time.Duration
	for round, i := range harness.Rounds(s.Rounds, []int{0, 1}) {
		d, err := s.run(fmt.Sprintf("n=%d; %s", round, [...]string{line, base}[i]))
		if err != nil {
			return 0, 0, err
		}
		all[i] = append(all[i], d)
	}
	return harness.MedianOf(all[0]), harness.MedianOf(all[1]), nil
}

const (
	mib = 1 << 20
	// joinedParts is how many extents the joined file has, and partSize their size, as of an upload by S3.
	joinedParts, partSize = 10_000, 5*mib + 4099
)

// clones measures cp, reads of shared bytes, and the first write to them.
func (s *site) clones() error {
	n := s.MiB
	fill := "head -c 1M /dev/urandom > one && for i in $(seq %d); do cat one; done | dd of=a/c/%s bs=1M conv=fsync iflag=fullblock"
	if _, err := s.run("mkdir a/c && " + fmt.Sprintf(fill+" && "+fill, n, "large", max(n/100, 1), "small")); err != nil {
		return err
	}
	parts, count := joinedParts, "10 000"
	if n < 100 { // joining so many parts would be most of a small run
		parts, count = n, fmt.Sprint(n)
	}
	if err := s.join(parts); err != nil {
		return err
	}
	read := fmt.Sprintf("dd of=/dev/null bs=1M count=%d if=b/c/", n)
	overwrite := fmt.Sprintf("dd if=/dev/zero bs=1M count=%d conv=notrunc,fsync of=a/c/", max(n/100, 1))
	for _, x := range [][4]string{
		{fmt.Sprintf("`cp` of %d MiB", n), "cp a/c/large a/c/large$n", fmt.Sprintf("`cp` of %d MiB", max(n/100, 1)), "cp a/c/small a/c/small$n"},
		{"a read of that clone", read + "large$n", "the original", read + "large"},
		{"as much of a file with " + count + " unaligned extents", read + "joined", "the original", read + "large"},
		{"the first write over a clone's bytes", overwrite + "small$n", "the second", overwrite + "small$n"},
	} {
		took, base, err := s.compare(x[1], x[3])
		if err != nil {
			return err
		}
		s.add(Row{x[0], took, x[2], base})
	}
	_, err := s.run("rm -r a/c")
	return err
}

// join makes a file of parts of the large one, each from another offset.
func (s *site) join(parts int) (err error) {
	from, err := os.Open(s.work.Path("a/c/large"))
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := os.Create(s.work.Path("a/c/joined"))
	for i := int64(0); i < int64(parts) && err == nil; i++ {
		off := i * (partSize + 1) % (int64(s.MiB)*mib - partSize)
		_, err = unix.CopyFileRange(int(from.Fd()), &off, int(to.Fd()), nil, partSize, 0)
	}
	return errors.Join(err, to.Close())
}

// ranks is how many programs write while a snapshot is made, and rankPause how long each computes between two writes.
const ranks, rankPause = 128, 50 * time.Millisecond

// snapshots measures snapshots of the root, which has the tree.
func (s *site) snapshots() error {
	root := &subtree.Scope{Service: s.conn.Meta, Dir: rfs.RootInode, IsDir: true}
	var creates []time.Duration
	longest := map[bool][]time.Duration{}
	for round, snapshot := range harness.Rounds(s.Rounds, []bool{true, false}) {
		d, err := s.longestWrite(func() error {
			if !snapshot {
				return nil
			}
			began := time.Now()
			_, err := root.CreateSnapshot(s.ctx, fmt.Sprint(round))
			creates = append(creates, time.Since(began))
			return err
		})
		if longest[snapshot] = append(longest[snapshot], d); err != nil {
			return err
		}
	}
	s.add(Row{Name: fmt.Sprintf("a snapshot of the tree while %d ranks write", ranks), Time: harness.MedianOf(creates)})
	s.add(Row{"their longest write", harness.MedianOf(longest[true]), "no snapshot", harness.MedianOf(longest[false])})
	took, err := s.run("rfs snapshot diff / 1")
	if err != nil {
		return err
	}
	s.add(Row{Name: "`rfs snapshot diff` with their files", Time: took})
	took, base, err := s.compare("cp -r source a/copy$n && sync a", "cp -r source a/0/copy$n && sync a/0")
	s.add(Row{"`cp -r` of small files after a snapshot", took, "no snapshot", base})
	return err
}

// longestWrite calls do while each rank appends to a file of its own, and returns the duration of the slowest write.
func (s *site) longestWrite(do func() error) (time.Duration, error) {
	ctx, stop := context.WithCancel(s.ctx)
	defer stop()
	longest, opened := make([]time.Duration, ranks), make(chan error, ranks)
	failed := parallel.For(ranks+1, ranks+1, func(i int) (err error) {
		if i == ranks {
			defer stop()
			for range ranks {
				err = errors.Join(err, <-opened)
			}
			pause.For(ctx, 4*rankPause)
			defer pause.For(ctx, 10*rankPause)
			return errors.Join(err, do())
		}
		f, err := os.OpenFile(s.work.Path("b", fmt.Sprint("rank", i)), os.O_WRONLY|os.O_CREATE, 0o644)
		if opened <- err; err != nil {
			return nil
		}
		_, err = f.Seek(0, io.SeekEnd)
		for p := make([]byte, 4096); err == nil && pause.For(ctx, rankPause); {
			began := time.Now()
			_, err = f.Write(p)
			longest[i] = max(longest[i], time.Since(began))
		}
		return errors.Join(err, f.Close())
	})
	return slices.Max(longest), failed
}
