//go:build countlocks

// Locks finds the mutexes that would limit a mount and its servers on a node with many cores. 64 ranks each use one
// file on an embedded cluster, while every mutex records how long it is held. If each operation holds the busiest
// mutex of a kind for t seconds, the rate cannot exceed 1/t, however many cores there are. run.sh builds the program
// with an instrumented sync.Mutex.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"rfs/mount"
	"rfs/node"
)

const ranks, mib, fileMiB, smallReads = 64, 1 << 20, 8, 500

var rows = flag.Int("rows", 3, "the kinds of locks to print for each job")

func main() {
	flag.Parse()
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) (err error) {
	dir, err := os.MkdirTemp("/dev/shm", "rfs-locks")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	cluster, err := node.Dev(ctx, node.DevOptions{Dir: filepath.Join(dir, "cluster")})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()
	conn, err := cluster.Connect()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	fs, err := conn.Files(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, fs.Close(ctx)) }()
	point := filepath.Join(dir, "mount")
	if err := os.Mkdir(point, 0o755); err != nil {
		return err
	}
	m, err := mount.Mount(mount.Config{FS: fs, Alone: true, Point: point, Source: "rfs:locks", Options: mount.DefaultOptions(os.Geteuid() == 0)})
	if err != nil {
		return err
	}
	return errors.Join(jobs(point), m.Unmount(ctx))
}

func jobs(dir string) error {
	fmt.Println("| job | lock | locks of the kind | taken for an operation | ns under the busiest | ceiling |\n| --- | --- | --- | --- | --- | --- |")
	return errors.Join(
		job(dir, "write 1 MiB", mib, fileMiB, unix.Pwrite),
		job(dir, "read 1 MiB", mib, fileMiB, unix.Pread),
		job(dir, "random read 4 KiB", 4096, smallReads, func(fd int, p []byte, off int64) (int, error) {
			// The reads are far apart, so that they trigger no read-ahead.
			return unix.Pread(fd, p, (off/4096%2*fileMiB*3/4*mib)+rand.Int64N(mib/4096)*4096)
		}))
}

// job runs n operations of the given size on each rank, once to warm up and once to measure.
func job(dir, name string, size, n int, do func(fd int, p []byte, off int64) (int, error)) error {
	for round := range 2 {
		for u := sync.MutexUses.Load(); u != nil; u = u.Next {
			u.Taken.Store(0)
			u.Held.Store(0)
		}
		var all errgroup.Group
		for rank := range ranks {
			all.Go(func() error {
				fd, err := unix.Open(filepath.Join(dir, fmt.Sprint(round, ".", rank)), unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o644)
				if err != nil {
					return err
				}
				p := slices.Repeat([]byte{1}, size)
				for i := 0; i < n && err == nil; i++ {
					_, err = do(fd, p, int64(i*size))
				}
				return errors.Join(err, unix.Close(fd))
			})
		}
		if err := all.Wait(); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	report(name, size, float64(ranks*n))
	return nil
}

// A kind groups the mutexes that are acquired by the methods of one type.
type kind struct {
	name                string
	locks, taken, worst int64
}

func report(job string, size int, operations float64) {
	kinds := map[string]*kind{}
	for u := sync.MutexUses.Load(); u != nil; u = u.Next {
		if name := nameOf(u.Stack[:]); float64(u.Taken.Load()) > operations/1000 {
			k := cmp.Or(kinds[name], &kind{name: name})
			k.locks, k.taken, k.worst, kinds[name] = k.locks+1, k.taken+u.Taken.Load(), max(k.worst, u.Held.Load()), k
		}
	}
	all := slices.SortedFunc(maps.Values(kinds), func(a, b *kind) int { return cmp.Compare(b.worst, a.worst) })
	for _, k := range all[:min(len(all), *rows)] {
		held := float64(k.worst) / operations
		ceiling := fmt.Sprintf("%.1f million/s", 1e3/held)
		if size == mib {
			ceiling = fmt.Sprintf("%.0f GB/s", mib/held)
		}
		fmt.Printf("| %s | `%s` | %d | %.2f | %.0f | %s |\n", job, k.name, k.locks, float64(k.taken)/operations, held, ceiling)
	}
}

// nameOf returns the type whose method acquired a mutex. If that type belongs to a library, nameOf adds the calling
// rfs type.
func nameOf(stack []uintptr) string {
	var names []string
	for frames, more := runtime.CallersFrames(stack), true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		parts := strings.Split(strings.NewReplacer("(*", "", ")", "").Replace(filepath.Base(f.Function)), ".")
		own := strings.HasPrefix(f.Function, "rfs/") && !strings.HasSuffix(f.Function, "work.Acquire")
		if len(names) == 0 && parts[0] != "sync" || own {
			names = append(names, strings.Join(parts[:min(2, len(parts))], "."))
		}
		more = more && !own
	}
	return strings.Join(names, " in ")
}
