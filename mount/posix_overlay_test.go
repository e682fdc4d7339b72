package mount_test

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"
)

func TestRenameWithAWhiteout(t *testing.T) {
	a, b := two(t)
	rename := func(from, to string, flags uint) error {
		return unix.Renameat2(unix.AT_FDCWD, a+from, unix.AT_FDCWD, a+to, unix.RENAME_WHITEOUT|flags)
	}
	check(t, os.Chmod(a, 0o777))
	asUser(t, 1234, 5678, func() {
		check(t, os.Mkdir(a+"/d", 0o755))
		for i := range 20 { // the client gets the directory for itself
			create(t, fmt.Sprint(a, "/d/", i), byte('a'+i))
		}
		want(t, "without replacing", rename("/d/0", "/d/1", unix.RENAME_NOREPLACE), unix.EEXIST)
		check(t, rename("/d/0", "/d/1", 0))
		check(t, rename("/d/2", "/d/new", 0))
		check(t, rename("/d/3", "/up", 0))
		check(t, rename("/d", "/e", 0))
	})
	for _, root := range []string{a, b} {
		for _, name := range []string{"/d", "/e/0", "/e/2", "/e/3"} {
			if st := stat(t, root+name); st.Mode != unix.S_IFCHR || st.Rdev != 0 || st.Uid != 1234 || st.Gid != 5678 {
				t.Errorf("%s is no whiteout of its maker: %+v", root+name, st)
			}
		}
		content(t, root+"/e/1", "a")
		content(t, root+"/e/new", "c")
		content(t, root+"/up", "d")
	}
	check(t, os.RemoveAll(b+"/e")) // its count of entries is right
}

// overlayScript does the same in an overlay and in a plain copy. Then the container moves to another node.
const overlayScript = `cd "$A"; mkdir -p lower/{etc,lib/sub,opt,tmp} upper work merged; chmod 1777 lower/tmp
for f in {etc,lib,lib/sub,opt,tmp}/{a,b,c,d}; do echo $f > lower/$f; done; seq 100000 > lower/big
cp -a lower "$PLAIN/tree"
start() { mount -t overlay o -o lowerdir=lower,upperdir=upper,workdir=work$OPTIONS merged; }
work() (
	cd "$1"; mv etc/a etc/moved; mv etc/b etc/c; echo more >> etc/d; rm etc/d; echo anew > etc/a
	rm -r lib; mkdir lib; echo only > lib/new; mv opt usr; ln usr/a hard; ln -s usr/b soft; chmod 600 usr/c
	echo end >> big; sed -i s/a/b/ tmp/a; rm tmp/{a,b}; mv tmp/c tmp/b; truncate -s 2 tmp/d; cp /bin/true .; ./true
)
list() (cd "$1"; find . -printf '%p %y %m %l\n' | sort)
same() { diff -r merged "$PLAIN/tree"; diff <(list merged) <(list "$PLAIN/tree"); umount merged; }
start; work merged; work "$PLAIN/tree"; same
cd "$B"; start; same
`

func TestUpperLayerOfAnOverlay(t *testing.T) {
	for unshare, options := range map[string]string{"-m": "", "-Urm": ",userxattr"} {
		t.Run(unshare, func(t *testing.T) {
			a, b := two(t)
			probe := `mount -t tmpfs t "$0"; cd "$0"; mkdir l u w; mount -t overlay o -o lowerdir=l,upperdir=u,workdir=w` + options + " l"
			if out, err := exec.Command("unshare", unshare, "sh", "-ec", probe, t.TempDir()).CombinedOutput(); err != nil {
				t.Skipf("this host has no such overlays: %v: %s", err, out)
			}
			cmd := exec.Command("unshare", unshare, "bash", "-ec", overlayScript)
			cmd.Env = append(os.Environ(), "A="+a, "B="+b, "PLAIN="+t.TempDir(), "OPTIONS="+options)
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%v: %s", err, out)
			}
		})
	}
}
