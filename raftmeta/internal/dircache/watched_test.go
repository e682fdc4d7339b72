package dircache_test

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// One client makes files while another runs ls -l there twice a second. The writer seldom waits for a command or for
// the other's kernel.
func TestAWatchedDirectory(t *testing.T) { synctest.Test(t, testAWatchedDirectory) }

func testAWatchedDirectory(t *testing.T) {
	const files, fileTime = 3000, time.Millisecond
	j := &jointDir{cluster: began(t, 3, nil)}
	j.dir = j.tree()
	writer, watcher := j.session(attr.Events{}), j.session(attr.Events{})
	var wg sync.WaitGroup
	var over atomic.Bool
	listings := 0
	wg.Go(func() {
		for ; !over.Load(); time.Sleep(500 * time.Millisecond) {
			list, _, err := watcher.Readdir(t.Context(), j.dir, 0, 0, false)
			metatest.OK(t, err)
			for _, e := range list {
				a := metatest.Must[attr.Attr](t)(watcher.Lookup(t.Context(), j.dir, e.Name))
				watcher.KeepName(j.dir, e.Name, &a)
				time.Sleep(fileTime / 4)
			}
			listings++
		}
	})
	commands, stalls := 0, 0
	for i := range files {
		began := time.Now()
		a := metatest.Must[attr.Attr](t)(j.make(writer, fmt.Sprint("result", i)))
		if !writer.backlog.Waits(a.Inode) {
			commands++
		}
		if time.Since(began) > attr.KernelTime {
			stalls++
		}
		time.Sleep(fileTime)
	}
	over.Store(true)
	wg.Wait()
	if commands > 20*listings || stalls > 1 {
		t.Errorf("during %d listings, %d files waited for a command, and %d for the watcher's kernel", listings, commands, stalls)
	}
}
