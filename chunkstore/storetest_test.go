package chunkstore_test

import (
	"testing"

	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/vfs"
)

func TestStore(t *testing.T) {
	for name, change := range map[string]func(*testing.T, *chunkstore.Options){
		"os": func(t *testing.T, o *chunkstore.Options) { o.FS, o.Dir = vfs.OS, t.TempDir() },
		"threads": func(t *testing.T, o *chunkstore.Options) {
			o.FS, o.Dir = vfs.NewOS(vfs.QueueOptions{NoRing: true}), t.TempDir()
		},
		"buffered":       func(t *testing.T, o *chunkstore.Options) { o.FS, o.Dir, o.NoDirect = vfs.OS, t.TempDir(), true },
		"one descriptor": func(_ *testing.T, o *chunkstore.Options) { *o = o.WithSegmentFiles(1) },
		"format 1":       func(_ *testing.T, o *chunkstore.Options) { o.Upgrade = false },
	} {
		t.Run(name, func(t *testing.T) {
			storetest.Run(t, func(t *testing.T) chunkstore.Options {
				o := storetest.Options(vfs.NewDisk(0), "/target")
				o.Upgrade = true
				change(t, &o)
				return o
			})
		})
	}
}
