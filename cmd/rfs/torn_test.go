package main

import (
	"os/exec"
	"testing"
)

// tornScript kills a mount after a stat has published the size of lines that it had not sent. The logs then end before
// their sizes: within the last page, and many pages earlier. Each has readers from before and after the death.
// One is open for writing again, which changes the way of its pages.
const tornScript = `
trap 'cd /; umount -l /mnt/one /mnt/two /mnt/three 2> /dev/null || true' EXIT
mkdir one two three
for m in two three; do admin mount -o log=/mnt/$m.log --background $m; done
/mnt/rfs --config "$CONFIG" mount one &> one.log & victim=$!
until mountpoint -q one; do kill -0 $victim; sleep 0.1; done
for f in near far shared; do seq 30000 > two/$f; sync two/$f; done
exec 5< three/near 6< three/far 7< three/shared
# Each close would send the lines, so one process writes, asks for the sizes, and kills.
perl -e '
	for (["near", 30100], ["far", 40000], ["shared", 40000]) {
		my ($name, $last) = @$_;
		open($log{$name}, ">>", "one/$name") or die $!;
		syswrite($log{$name}, join("", map("$_\n", $_ .. $_ + 9))) or die $! for grep($_ % 10 == 1, 30001 .. $last);
	}
	-s "two/$_" or die $! for keys %log;
	kill KILL => $ARGV[0]' $victim
exec 8>> two/shared
is_log() { cat > got; test "$(wc -l < got)" -ge 30000; cmp -n "$(wc -c < got)" got <(seq 40000); }
is_log <&5; is_log <&6; is_log <&7
for round in 1 2; do for f in {two,three}/{near,far,shared}; do is_log < $f; done; exec 5<&- 6<&- 7<&-; done
`

func TestTheLogOfADeadMountHasNoZeros(t *testing.T) {
	if _, err := exec.LookPath("perl"); err != nil {
		t.Skip("the test needs perl")
	}
	runAsUsers(t, tornScript)
}
