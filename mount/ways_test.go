package mount_test

import (
	"os"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/mountapi/ring"
	"rfs/mount/mounttest"
)

// measure returns the values of a server's metrics by their names and labels.
func measure(t *testing.T, s *mounttest.Server) map[string]float64 {
	t.Helper()
	file := t.TempDir() + "/metrics"
	check(t, s.Do(mounttest.Request{Op: "metrics", Dir: file}))
	text, err := os.ReadFile(file)
	check(t, err)
	all := map[string]float64{}
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		all[name], _ = strconv.ParseFloat(value, 64)
	}
	return all
}

func TestMetricsShowTheWays(t *testing.T) {
	s := mounttest.Own(t)
	dir := s.Mount(t, "ways", "suid,rings=4,ring_memory=5MiB,"+directReads(t))
	w := connect(t, dir)
	fd := open(t, dir+"/f", unix.O_RDWR|unix.O_CREAT)
	file := w.bind(fd)
	w.write(file, make([]byte, 1000), 0, 1000)
	w.do(ring.Read, file, 200, 0)
	check(t, write(fd, make([]byte, 30), 0))
	_, err := unix.Pread(fd, make([]byte, 4), 0)
	check(t, err)

	check(t, unix.Fchmod(fd, 0o4755))
	w.write(file, []byte("a"), 0, ring.Privileged)
	w.write(file+1, []byte("a"), 0, ring.Unbound)
	w.write(file+1, []byte("a"), 0, ring.Unbound)
	_, err = w.NewRegion(2 << 20)
	want(t, "too much memory", err, unix.EDQUOT)
	last, err := w.NewRegion(1)
	check(t, err)
	defer last.Close()
	_, err = w.NewRing(1)
	want(t, "too many rings", err, unix.EDQUOT)

	got := measure(t, s)
	for name, n := range map[string]int{
		`rfs_mount_bytes_total{op="write",way="ring"}`:  1000,
		`rfs_mount_bytes_total{op="read",way="ring"}`:   200,
		`rfs_mount_bytes_total{op="write",way="fuse"}`:  30,
		`rfs_mount_bytes_total{op="read",way="fuse"}`:   4,
		`rfs_ring_fallbacks_total{reason="privileged"}`: 1,
		`rfs_ring_fallbacks_total{reason="unbound"}`:    2,
		`rfs_ring_fallbacks_total{reason="mapped"}`:     0,
		`rfs_ring_refusals_total{limit="rings"}`:        1,
		`rfs_ring_refusals_total{limit="ring_memory"}`:  1,
		`rfs_ring_objects{kind="sessions"}`:             1,
		`rfs_ring_objects{kind="rings"}`:                1,
		`rfs_ring_objects{kind="buffers"}`:              2,
		`rfs_ring_memory_bytes{kind="used"}`:            ring.Size(64) + len(w.region.Bytes) + len(last.Bytes),
	} {
		if have, ok := got[name]; !ok || have != float64(n) {
			t.Errorf("%s is %v, want %d", name, have, n)
		}
	}
}
