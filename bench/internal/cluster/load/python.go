package load

import (
	"context"
	"errors"
	"fmt"
	"os"
)

// packageLen is the number of modules per package in the simulated Python program, which imports Set.Count modules.
// The ranks imitate the system calls of CPython's importer, so that nodes need no Python and the results do not depend
// on its version.
const packageLen = 20

// module returns the directory of a module's package, its source and its compiled file.
func (r *fileRank) module(i int64) (pkg, source, compiled string) {
	pkg = fmt.Sprintf("%s/package%d", r.dir(0), i/packageLen)
	return pkg, fmt.Sprintf("%s/module%d.py", pkg, i), fmt.Sprintf("%s/__pycache__/module%d.pyc", pkg, i)
}

// tree returns a task in which the first rank installs one module per step. The other ranks do nothing.
func (r *fileRank) tree() task {
	return task{step: func(_ context.Context, i int64) (ops, bytes int64, err error) {
		if r.me != 0 {
			return 0, 0, errLast
		}
		pkg, source, compiled := r.module(i)
		if i%packageLen == 0 {
			if err := os.MkdirAll(pkg+"/__pycache__", 0o700); err != nil {
				return 0, 0, err
			}
		}
		if err := r.writeFile(source, 0); err != nil {
			return 0, 0, err
		}
		return 1, 0, r.writeFile(compiled, mix(uint64(i)))
	}}
}

// imports returns a task that simulates the whole start of the program in one step.
func (r *fileRank) imports() task {
	return task{step: func(ctx context.Context, _ int64) (ops, bytes int64, err error) {
		for i := int64(0); i < r.Set.Count && err == nil && ctx.Err() == nil; i++ {
			err = r.importModule(i)
		}
		return 1, 0, err
	}}
}

func (r *fileRank) importModule(i int64) error {
	pkg, source, compiled := r.module(i)
	if i%packageLen == 0 {
		for _, name := range [...]string{"/__init__.cpython-312-x86_64-linux-gnu.so", "/__init__.abi3.so", "/__init__.so"} {
			if _, err := stat(pkg + name); err != nil && !errors.Is(err, os.ErrNotExist) {
				return err
			}
		}
		if _, err := os.ReadDir(pkg); err != nil {
			return err
		}
	}
	// Python's finder stats the package and the source, and its loader stats the source again.
	for _, path := range [...]string{pkg, source, source} {
		if _, err := stat(path); err != nil {
			return err
		}
	}
	return r.readFile(compiled, os.O_RDONLY, mix(uint64(i)))
}
