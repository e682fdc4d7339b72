package mount_test

import (
	"encoding/binary"
	"os"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs/internal/base/testseed"
	"rfs/raftmeta/metatest"
)

// mapped opens a file and maps its first page. It returns the word there, and whether the kernel had the page already.
func mapped(t *testing.T, path string) (word uint64, had bool) {
	t.Helper()
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	check(t, err)
	defer unix.Close(fd)
	p := make([]byte, 8)
	m, err := unix.Mmap(fd, 0, 4096, unix.PROT_READ, unix.MAP_SHARED)
	check(t, err)
	defer func() { check(t, unix.Munmap(m)) }()
	in := make([]byte, 1)
	check(t, mincore(m, in))
	word = binary.LittleEndian.Uint64(m)
	_, err = unix.Pread(fd, p, 0)
	check(t, err)
	if read := binary.LittleEndian.Uint64(p); read != word {
		t.Fatalf("%s: read finds %d, the mapping %d", path, read, word)
	}
	return word, in[0]&1 != 0
}

// The kernel keeps the pages of a program that is closed and opened again, until another client writes the file.
func TestPagesOutlastTheOpen(t *testing.T) {
	a, b := two(t)
	create(t, a+"/f", make([]byte, 4096)...)
	check(t, os.Chmod(a+"/f", 0o755))
	mapped(t, b+"/f")
	eventually(t, "page that outlasts the open", func() bool { // the last RELEASE may be on its way
		_, had := mapped(t, b+"/f")
		return had
	})
	for n := uint64(1); n < 20; n++ {
		w := open(t, a+"/f", unix.O_WRONLY)
		check(t, write(w, binary.LittleEndian.AppendUint64(nil, n), 0))
		check(t, unix.Close(w))
		if got, _ := mapped(t, b+"/f"); got != n {
			t.Fatalf("the other client wrote %d, and the page has %d", n, got)
		}
	}
}

func TestPagesOutlastNewAttributes(t *testing.T) {
	a, b := two(t)
	path, then := create(t, a+"/f", make([]byte, 4096)...), time.Unix(1e9, 0)
	mapped(t, b+"/f")
	for i, change := range []func() error{
		func() error { return os.Link(path, a+"/g") },
		func() error { return os.Chmod(path, 0o640) },
		func() error { return os.Chtimes(path, then, then) },
	} {
		check(t, change())
		if _, had := mapped(t, b+"/f"); !had {
			t.Errorf("change %d drops the page", i)
		}
	}
	check(t, os.WriteFile(path, append([]byte{7}, make([]byte, 4095)...), 0))
	check(t, os.Chtimes(path, then, then))
	if got, _ := mapped(t, b+"/f"); got != 7 {
		t.Errorf("the page has %d after a write that left the size and the times", got)
	}
}

// Two clients write files, map them and close them in any order. Neither ever finds an old page.
func TestKeptPagesAgainstWriters(t *testing.T) {
	a, b := two(t)
	rng := metatest.Seeded(t)
	var words [3]uint64
	var held [2][len(words)][]*os.File
	names := []string{"/x", "/y", "/z"}
	for i, n := range names {
		create(t, a+n, make([]byte, 4096+i*100_000)...)
	}
	check(t, os.Chmod(a+names[0], 0o755)) // read through the kernel's page cache
	check(t, os.Chmod(a+names[1], 0o755))
	for step := uint64(1); step < testseed.Steps[uint64](150, 1500); step++ {
		who, i := rng.IntN(2), rng.IntN(len(words))
		path, hold := []string{a, b}[who]+names[i], &held[who][i]
		switch dice := rng.IntN(10); {
		case dice < 5:
			if got, _ := mapped(t, path); got != words[i] {
				t.Fatalf("step %d: client %d finds %d in %s, which has %d", step, who, got, names[i], words[i])
			}
		case dice < 8:
			f, err := os.OpenFile(path, os.O_RDWR, 0)
			check(t, err)
			_, err = f.WriteAt(binary.LittleEndian.AppendUint64(nil, step), 0)
			check(t, err)
			words[i] = step
			if *hold = append(*hold, f); rng.IntN(3) > 0 {
				*hold = (*hold)[:len(*hold)-1]
				check(t, f.Close())
			}
		default:
			for _, f := range *hold {
				check(t, f.Close())
			}
			*hold = nil
		}
	}
	for _, of := range held {
		for _, fs := range of {
			for _, f := range fs {
				check(t, f.Close())
			}
		}
	}
}

// mincore says for each page of m whether the kernel has it.
func mincore(m, in []byte) error {
	_, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&m[0])), uintptr(len(m)), uintptr(unsafe.Pointer(&in[0])))
	if errno != 0 {
		return errno
	}
	return nil
}
