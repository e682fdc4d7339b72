package vfs

import (
	"bytes"
	"errors"
	"os"
	"testing"
)

func TestPunch(t *testing.T) {
	const third = 64 << 10
	shm, err := os.MkdirTemp("/dev/shm", "punch")
	must(t, err)
	defer os.RemoveAll(shm)
	for dir, fsys := range map[string]FS{"": NewDisk(0), shm: OS} {
		g, want := NewGuard(fsys), bytes.Repeat([]byte{1}, 3*third)
		must(t, WriteFile(g, dir, "f", want))
		f, err := g.Open(dir+"/f", ReadWrite)
		must(t, err)
		p := Puncher{File: f}
		for _, wanted := range []int64{third, 0} {
			if n, err := p.Punch(third, third); n != wanted || err != nil {
				t.Errorf("%T: punched %d bytes, want %d: %v", fsys, n, wanted, err)
			}
		}
		clear(want[third : 2*third])
		if got, err := ReadFile(g, dir+"/f"); !bytes.Equal(got, want) {
			t.Errorf("%T: wrong contents: %v", fsys, err)
		}
		must(t, g.End())
		if _, err := p.Punch(0, third); !errors.Is(err, os.ErrClosed) {
			t.Errorf("%T: Punch returns %v after the guard has ended", fsys, err)
		}
	}
}
