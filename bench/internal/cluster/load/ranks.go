package load

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
)

// fileTasks has the task of a rank for each kind of phase that works on files.
var fileTasks = map[Kind]func(*fileRank) task{
	Write: (*fileRank).write, Read: (*fileRank).read, Random: (*fileRank).random,
	Create: (*fileRank).create, Stat: (*fileRank).stat, Load: (*fileRank).load, Unlink: (*fileRank).unlink, Find: (*fileRank).find,
	Epoch: (*fileRank).epoch, Tree: (*fileRank).tree, Import: (*fileRank).imports, Remove: (*fileRank).remove,
}

// A fileRank is a rank that works on a set. Ranks are numbered node by node.
type fileRank struct {
	*Phase
	run  string // the run's directory, relative to the working directory
	me   int
	file file
	buf  []byte // begins as a copy of the pattern
	want []byte // the pattern; nil if reads are not compared
}

// fileRanks returns the tasks of the node's ranks. For a phase that makes a set, it makes the set's directories.
func (w *Worker) fileRanks(p *Phase, taskOf func(*fileRank) task) (tasks []task, err error) {
	content := pattern(max(min(p.Set.Size, p.Set.Transfer), p.Set.Header, block))
	parent := filepath.Dir(w.runs[p.Set.Dir])
	if err := os.Chdir(parent); err != nil { // so that the directory's depth does not affect the results
		return nil, err
	}
	makes := p.Kind == Write || p.Kind == Create || p.Kind == Tree
	if makes {
		w.own = nil
		if err := os.Mkdir(w.join.Name+"/"+p.Set.Name, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
			return nil, err
		}
	}
	for i := range p.Ranks {
		r := &fileRank{Phase: p, run: w.join.Name, me: w.index*p.Ranks + i, buf: bytes.Clone(content)}
		if p.Set.Check {
			r.want = content
		}
		if makes && r.ownsDir() {
			w.own = append(w.own, filepath.Join(parent, r.dir(r.me)))
			if err := os.Mkdir(r.dir(r.me), 0o700); err != nil {
				return nil, err
			}
		}
		t := taskOf(r)
		if p.Flush {
			t.finish = r.syncDir
		}
		t.release = func() { _ = r.file.close() }
		tasks = append(tasks, t)
	}
	return tasks, nil
}

func (r *fileRank) syncDir() error {
	if err := r.file.open(r.dir(r.me), os.O_RDONLY, 0); err != nil {
		return err
	}
	return errors.Join(r.file.sync(), r.file.close())
}

func (r *fileRank) ownsDir() bool { return !r.Set.Shared || r.me == 0 }

// dir returns the directory that has the files of a rank.
func (r *fileRank) dir(rank int) string {
	if r.Set.Shared {
		rank = 0
	}
	return fmt.Sprintf("%s/%s/%d", r.run, r.Set.Name, rank)
}

// neighbour returns the rank with the same local number n nodes further on, or on the next node if that would be this
// node. As in mdtest, each phase on a set uses another n, so that it finds nothing in a cache.
func (r *fileRank) neighbour(n int) int {
	return (r.me + max(n%r.Nodes, 1)*r.Ranks) % (r.Nodes * r.Ranks)
}

// names returns the paths of a rank's small files, and the keys of their stamps.
func (r *fileRank) names(rank int) func(i int64) (path string, key uint64) {
	prefix := fmt.Sprintf("%s/file.%d.", r.dir(rank), rank)
	return func(i int64) (string, uint64) {
		return prefix + strconv.FormatInt(i, 10), mix(uint64(rank)<<32 + uint64(i))
	}
}
