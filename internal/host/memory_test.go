package host

import (
	"math"
	"testing"
	"testing/fstest"
)

func TestCgroupLimit(t *testing.T) {
	for _, c := range []struct {
		name, cgroup string
		files        map[string]string
		want         int64
	}{
		{"no cgroups", "", nil, math.MaxInt64},
		{"no limit", "0::/a\n", map[string]string{"a/memory.max": "max\n"}, math.MaxInt64},
		{"the job's limit holds for its step", "0::/job/step\n", map[string]string{"job/step/memory.max": "max\n", "job/memory.max": "4096\n", "other/memory.max": "1\n"}, 4096},
		{"memory.high", "0::/a\n", map[string]string{"a/memory.max": "8192\n", "a/memory.high": "4096\n"}, 4096},
		{"version 1", "5:cpu,cpuacct:/b\n4:memory:/a\n0::/\n", map[string]string{"memory/a/memory.limit_in_bytes": "4096\n", "memory/b/memory.limit_in_bytes": "1\n"}, 4096},
		{"a container", "4:memory:/docker/1f\n", map[string]string{"memory/memory.limit_in_bytes": "4096\n"}, 4096},
		{"outside its namespace", "0::/../../a\n", nil, math.MaxInt64},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.cgroup)}}
		for name, text := range c.files {
			root["sys/fs/cgroup/"+name] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := cgroupLimit(root, "self"); got != c.want {
			t.Errorf("%s: %d, want %d", c.name, got, c.want)
		}
	}
}
