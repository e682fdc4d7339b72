package load

import (
	"context"
	"errors"
	"fmt"
	"os"
)

// A Python program imports Set.Count modules, of which a package has packageLen. The ranks make the calls of CPython's
// import system themselves, so that no node needs a Python, and no figure depends on its version.
const packageLen = 20

// module returns the directory of a module's package, its source and its compiled file.
func (r *fileRank) module(i int64) (pkg, source, compiled string) {
	pkg = fmt.Sprintf("%s/package%d", r.dir(0), i/packageLen)
	return pkg, fmt.Sprintf("%s/module%d.py", pkg, i), fmt.Sprintf("%s/__pycache__/module%d.pyc", pkg, i)
}

// tree has the first rank install a module in each step.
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

// imports starts the program in one step.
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
	for _, path := range [...]string{pkg, source, source} { // the finder looks at both, and the loader at the source again
		if _, err := stat(path); err != nil {
			return err
		}
	}
	return r.readFile(compiled, os.O_RDONLY, mix(uint64(i)))
}
