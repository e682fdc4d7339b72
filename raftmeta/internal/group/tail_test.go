package group

import (
	"bytes"
	"io"
	"slices"
	"testing"

	"rfs/internal/vfs"
	"rfs/raftmeta/metatest"
)

func readFile(t *testing.T, d *vfs.Disk, name string) []byte {
	f, err := d.Pebble().Open(name)
	metatest.OK(t, err)
	return metatest.Must[[]byte](t)(io.ReadAll(f))
}

// Each wrong byte in a log's last records is noticed, and missing sectors are not. The first log of a store has
// another format than the later ones.
func TestJudgeTail(t *testing.T) {
	d := vfs.NewDisk(0)
	g := walGroup(t, d)
	for round, records := range []int{4, 70, 4, 3} {
		for i := range records - 1 {
			appendSynced(t, g, i)
		}
		_, number, err := inspectWAL(d.Pebble(), "meta")
		metatest.OK(t, err)
		name := walPath(d.Pebble(), "meta", number)
		before := readFile(t, d, name)
		metatest.OK(t, g.db.Set([]byte("last"), append(bytes.Repeat([]byte{1}, 1100), "end"...), nil))
		log := readFile(t, d, name)
		end := bytes.Index(log, []byte("\x01end")) + 4
		log, before = log[:end+100], append(before, make([]byte, 2000)...)
		if got := judgeTail(log, uint32(number)); got != tailSound {
			t.Fatalf("log %d is intact, and judged %d", round, got)
		}
		for at := end - 1700; at < end; at++ {
			wrong := byte(1 + at%255)
			if log[at] ^= wrong; judgeTail(log, uint32(number)) == tailSound {
				t.Fatalf("log %d: byte %d of %d passes for a torn write", round, at, end)
			}
			log[at] ^= wrong
		}
		for at := (end - 1100) &^ 511; at < end-1; at += 512 {
			torn := slices.Clone(log)
			if copy(torn[at:], before[at:at+512]); judgeTail(torn, uint32(number)) != tailSound {
				t.Errorf("log %d: a write without the sector at %d passes for damage", round, at)
			}
		}
		if records > 10 {
			if clear(log[end-4096 : end-3072]); judgeTail(log, uint32(number)) != tailDamaged {
				t.Error("sectors that were synced pass for a torn write")
			}
		}
		metatest.OK(t, g.db.Flush())
	}
}
