package main

import "testing"

// tornScript kills a mount after a stat has published the size of lines that it had not sent. The logs then end before
// their sizes: within the last page, and many pages earlier. Each has readers from before and after the death.
// One is open for writing again, which changes the way of its pages.
const tornScript = `
trap 'cd /; umount -l /mnt/one /mnt/two /mnt/three 2> /dev/null || true' EXIT
mkdir one two three
for m in two three; do admin mount -o log=/mnt/$m.log --background $m; done
/mnt/rfs --config "$CONFIG" mount one &> one.log & victim=$!
until mountpoint -q one; do kill -0 $victim; done
for f in near far shared; do seq 30000 > two/$f; sync two/$f; done
exec 5< three/near 6< three/far 7< three/shared
# Each close would send the lines, so one process writes, asks for the sizes, and kills.
/usr/bin/python3 - $victim <<'END'
import os, signal, sys
logs = {"near": 30100, "far": 40000, "shared": 40000}
for name, last in logs.items():
    fd = os.open("one/" + name, os.O_WRONLY | os.O_APPEND)
    for first in range(30001, last, 10):
        assert os.write(fd, b"".join(b"%d\n" % n for n in range(first, first + 10)))
assert all(os.path.getsize("two/" + name) for name in logs)
os.kill(int(sys.argv[1]), signal.SIGKILL)
END
exec 8>> two/shared
is_log() { cat > got; test "$(wc -l < got)" -ge 30000; cmp -n "$(wc -c < got)" got <(seq 40000); }
is_log <&5; is_log <&6; is_log <&7
for round in 1 2; do for f in {two,three}/{near,far,shared}; do is_log < $f; done; exec 5<&- 6<&- 7<&-; done
`

func TestTheLogOfADeadMountHasNoZeros(t *testing.T) { runAsUsers(t, tornScript) }
