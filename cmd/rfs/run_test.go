package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestRun(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("cc"); err != nil {
		t.Skip("there is no C compiler: scripts/deps.sh test installs one")
	}
	dir := t.TempDir()
	sh := func(script string) string {
		c := exec.CommandContext(t.Context(), "sh", "-c", script+"; echo =$?", testBinary)
		c.Dir, c.Env = dir, append(os.Environ(), "LD_PRELOAD=", "RFS_CONFIG=/none", "PATH="+dir+"/bin:"+os.Getenv("PATH"))
		out, _ := c.CombinedOutput()
		return strings.Join(strings.Fields(strings.ReplaceAll(string(out), dir, "DIR")), " ")
	}
	for _, step := range [][2]string{
		{`mkdir bin; ln "$0" bin/rfs 2>/dev/null || cp "$0" bin/rfs`, "=0"},
		{`rfs run true`, "rfs: run: librfs-preload.so is not in DIR/bin, nor in lib64 or lib beside it: install the package rfs, or run `make` where there is a C compiler =1"},
		{`mkdir lib; echo 'int empty;' | cc -shared -x c -o lib/librfs-preload.so -`, "=0"},
		{`rfs run sh -c 'grep -q librfs-preload /proc/$$/maps && exit 42'`, "=42"},
		{`LD_PRELOAD='libm.so.6 libc.so.6' rfs run --debug --poll 2ms -- rfs run printenv LD_PRELOAD RFS_PRELOAD_DEBUG RFS_POLL_US`, "libm.so.6:libc.so.6:DIR/lib/librfs-preload.so 1 2000 =0"},
		{`trap '' HUP; rfs run sh -c 'kill -HUP $$; echo alive'`, "alive =0"},
		{`echo 'echo $1' >bin/my-job; rfs run my-job`, `rfs: run: "my-job": permission denied =126`},
		{`chmod +x bin/my-job; rfs run my-job --help`, "--help =0"},
		{`rfs run no-such-command`, `rfs: run: "no-such-command": command not found =127`},
		{`rfs run --poll 1min true`, "rfs: run: --poll 1m0s: want 1us to 250ms, like 50us, or 0 =2"},
	} {
		if got := sh(step[0]); got != step[1] {
			t.Errorf("%s\nprints %s\nwant   %s", step[0], got, step[1])
		}
	}
}

func TestPlacesOfThePreloadLibrary(t *testing.T) {
	for place, says := range map[string]string{"usr/bin": "", "usr/lib64": "", "usr/lib/x86_64-linux-gnu": "", "a b/lib": "space or a colon", "a:b/bin": "space or a colon"} {
		dir := t.TempDir()
		bin, library := filepath.Join(dir, strings.Split(place, "/")[0], "bin"), filepath.Join(dir, place, preloadLibrary)
		if err := errors.Join(os.MkdirAll(bin, 0o755), os.MkdirAll(filepath.Dir(library), 0o755), os.WriteFile(library, nil, 0o644)); err != nil {
			t.Fatal(err)
		}
		got, err := findPreload(bin)
		if says == "" && got != library || says != "" && (err == nil || !strings.Contains(err.Error(), says)) {
			t.Errorf("%s: %q, %v", place, got, err)
		}
	}
}
