package twin

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path"

	"golang.org/x/sys/unix"
)

const (
	crowdFiles = 300 // files per crowd: enough to get the directory delegated jointly
	crowdStep  = 30  // files per step; a step's last argument is the number of its first file
)

// crowdFile returns the final name and contents of a crowd's file i. The contents are nil if the file gets removed.
func crowdFile(s Step, i int) (name string, last []byte) {
	name = path.Join(s.Args[0], fmt.Sprint(s.num(1), ".", i))
	if i%4 == 0 {
		return name, nil
	}
	return name, record(i*13, s.num(1)+i%4/3)
}

// crowd creates files, and then removes, keeps, renames or overwrites each one. This second pass lags 10 files behind
// the first. All crowds also race to create some common names.
func (c *caller) crowd() (err error) {
	first := c.num(2)
	for i := first; i < first+crowdStep+10 && err == nil; i++ {
		if i < first+crowdStep {
			name, _ := crowdFile(c.Step, i)
			if i%4 == 2 {
				name += ".tmp"
			}
			err = withFile(name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL, func(fd int) error { return writeAll(fd, record(i*13, c.num(1))) })
		}
		if i >= first+10 && err == nil {
			err = c.finishCrowdFile(i - 10)
		}
	}
	return err
}

func (c *caller) finishCrowdFile(i int) error {
	name, last := crowdFile(c.Step, i)
	var err error
	switch i % 4 {
	case 0:
		return unix.Unlink(name)
	case 2:
		err = unix.Rename(name+".tmp", name)
	case 3:
		err = os.WriteFile(name, last, 0o666)
	}
	if i%100 == 99 && err == nil {
		err = c.race(i)
	}
	if err != nil || i%8 > 2 {
		return err
	}
	got, err := os.ReadFile(name)
	if err == nil && !bytes.Equal(got, last) {
		err = fmt.Errorf("%s has %s, want %s", name, describe(got), describe(last))
	}
	return err
}

// race makes a symbolic link to the crowd's seed, unless another crowd was first. The winner notes that it has won.
func (c *caller) race(i int) error {
	name := path.Join(c.Args[0], fmt.Sprint("race", i))
	err := unix.Symlink(c.Args[1], name)
	if errors.Is(err, unix.EEXIST) {
		return nil
	}
	return errors.Join(err, unix.Symlink("won", name+"."+c.Args[1]))
}

// checkCrowds checks the files of all steps of crowds that have ended, and that no two crowds have won one race. docs/user/crashes.md: a mount that crashes may lose its last changes.
func checkCrowds(t tree, steps []Step, outcomes []outcome) error {
	winners, crashed := map[string]bool{}, crashedBy(steps)
	for n, s := range steps {
		if s.Call != "crowd" || outcomes[n].unsure || outcomes[n].Errno != "" || crashed[mountOf(s.Who)] {
			continue
		}
		for i := s.num(2); i < s.num(2)+crowdStep; i++ {
			name, want := crowdFile(s, i)
			if got, there := t[name]; there != (want != nil) || !bytes.Equal(got.bytes, want) {
				return differs("crowd", "%s has %s, want %s", name, describe(got.bytes), describe(want))
			}
			race := path.Join(s.Args[0], fmt.Sprint("race", i))
			if _, won := t[race+"."+s.Args[1]]; won && winners[race] {
				return differs("crowd", "two programs have made %s", race)
			} else if won {
				winners[race] = true
			}
		}
	}
	return nil
}
