package main

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"rfs/internal/cli"
)

// pathless has the commands whose arguments are no paths.
var pathless = []string{"client evict", "client key", "client revoke", "node maintenance", "pool create", "pool rm", "job create", "job show", "job extend", "job end", "job limit",
	"job broadcast-node", "meta add", "meta remove", "meta group add", "meta group drain", "meta group rm", "net route", "ondemand node", "run", "target rm", "target drain", "target lost",
	"target scrub", "trace", "meta lead"}

// pathUses are command lines that succeed in this order, with @ for the directory /ada. The ones with ! remove or
// replace, and take a plain path as one in the cluster.
var pathUses = []string{
	"mkdir -p @/d/e", "! mkdir --pool other @/pooled", "! put /mnt/file @/d/", "! get @/d/file /mnt/got", "ls @/d/e",
	"damaged ls @/d", "! damaged salvage @/d/file",
	"stat @/d/file", "du @/d", "du --by user @/d", "find @/d", "wait @/d/file", "watch --for 1ms @/d",
	"! clone @/d/file @/d/clone", "sync @/d/ @/copy", "hash @/copy", "diff @/d @/copy",
	"! quota set @/pooled --files 99", "quota ls @/pooled", "! quota remove @/pooled",
	"! trash set @ --keep 1d", "trash show @", "! rm @/d/file", "trash ls @/d", "! trash restore @/d/file",
	"! purge set @ --older 60d", "purge ls @", "! stock public @/d", "! stock private @/d",
	"snapshot create @ s", "! snapshot create @ --max-held 1GiB", "snapshot ls @", "snapshot diff @ s",
	"! snapshot restore --delete s @/d", "! snapshot restore --as-of now @/d", "! snapshot rm @ s",
	"! policy set @ --max-snapshots 9", "policy show @",
	"cache warm @/d", "cache status @", "cache drop @",
	"job stage-in 7 @/d @/../jobs/7/in", "job stage-out 7 @/../jobs/7/in @/out",
	"job broadcast 7 @/d --nodes localhost --launch 'env N={node}'",
	"! rm -r @/d @/pooled @/copy @/out", "! trash empty @",
}

func TestEachCommandHasARuleForPaths(t *testing.T) {
	ruled := 0
	for todo := newRoot().Commands(); len(todo) > 0; todo = todo[1:] {
		c, name := todo[0], commandName(todo[0])
		todo = append(todo, c.Commands()...)
		rule, ok := pathRules[name]
		takesArgs := slices.ContainsFunc([]int{1, 2, 3, 4}, func(n int) bool { return c.ValidateArgs(make([]string, n)) == nil })
		if !ok {
			if c.Runnable() && takesArgs && !slices.Contains(pathless, name) {
				t.Errorf("rfs %s takes arguments: add it to pathRules or to pathless", name)
			}
			continue
		}
		ruled++
		tried := slices.ContainsFunc(pathUses, func(use string) bool { return strings.HasPrefix(strings.TrimPrefix(use, "! "), name+" ") })
		if rule.rest != nodeFile && !tried {
			t.Errorf("rfs %s takes paths: add a line to pathUses", name)
		}
	}
	if ruled != len(pathRules) {
		t.Errorf("only %d of the %d names in pathRules are commands", ruled, len(pathRules))
	}
}

// The examples have the cluster mounted on /scratch, and must also work for an admin with a key.
func TestExamplesMarkLocalPaths(t *testing.T) {
	root := newRoot()
	for todo := slices.Clone(root.Commands()); len(todo) > 0; todo = append(todo[1:], todo[0].Commands()...) {
		for line := range strings.Lines(todo[0].Example) {
			if !strings.Contains(line, " /scratch") || strings.Contains(line, "--local") {
				continue
			}
			c, _, _ := root.Find(strings.Fields(line)[1:])
			if form := pathRules[commandName(c)].formOf(0, 2); form == inCluster || form == keyOrFlag || form == keyOrMount {
				t.Errorf("%q needs --local", line)
			}
		}
	}
}

// An unset variable in a script is refused before the command looks for a cluster.
func TestAnEmptyPathIsRefused(t *testing.T) {
	s := &story{t: t, config: filepath.Join(t.TempDir(), "none")}
	for _, line := range []string{"rm -rf /a @", "put @ /a", "put a @", "get @ a", "get /a @", "clone @ /a", "clone /a @",
		"sync @ a", "sync a @", "trash empty --local @", "snapshot restore s /a @", "cache drop @", "umount @",
		"meta backup @", "job stage-in 7 a @", "job stage-out 7 a @"} {
		s.fails(cli.ExitUsage, "a path is empty", strings.Split(strings.ReplaceAll(line, "@", ""), " ")...)
	}
}

const pathsPrelude = `trap 'cd /; umount -l /mnt/bound /mnt/job /mnt/all 2> /dev/null || true' EXIT
mkdir cache; admin mount -o log=/mnt/all.log,cache_dir=/mnt/cache,cache_size=256M --background all
admin job create 7 --owner 1234:1234; admin pool create other ec:2+1 --slots 4
mkdir -m 777 all/ada all/bob; admin quota set /ada; echo bytes > file; cd all/ada
`

func TestBothSpellingsWorkInEachCommand(t *testing.T) {
	script := pathsPrelude
	for _, way := range [][2]string{{":/ada", ""}, {".", " --local"}} {
		for _, use := range pathUses {
			script += "says 0 '*' admin " + strings.ReplaceAll(strings.TrimPrefix(use, "! "), "@", way[0]) + way[1] + "\n"
		}
		script += "says 0 'ada bob jobs' ls ..; says 0 '' ls; cmp /mnt/got ../jobs/7/in/file; rm -r /mnt/got ../jobs/7/in\n"
	}
	runAsUsers(t, script)
}

func TestADotIsNotTheRoot(t *testing.T) {
	script := pathsPrelude
	for _, use := range pathUses {
		if use, replaces := strings.CutPrefix(use, "! "); replaces {
			script += "says 2 '*--local .*:/ada*' admin " + strings.ReplaceAll(use, "@", ".") + "\n"
			script += "says 2 '*is empty*:/PATH*--local*' admin " + regexp.MustCompile(`@\S*`).ReplaceAllString(use, "''") + "\n"
		}
	}
	runAsUsers(t, script+`
for p in .. ../bob ./ x/.. x/../../bob; do says 2 '*--local*' admin trash empty $p; done
touch f ../f ../g ../.h
says 2 '*--local f*:/ada/f*' admin rm /g f
says 0 '*warning*:/g;*' admin rm g .h
says 0 '*warning* ada bob f jobs' admin ls .
(cd ..; says 0 '' admin rm ./f; touch f; cd /mnt; says 0 '' admin rm ./f)
(mkdir gone; cd gone; rmdir ../gone; says 2 '*--local*' admin trash empty .)
says 0 '*warning*:/mnt/all/p,*--local' admin mkdir -p /mnt/all/p
says 0 '' admin mkdir -p :/mnt/all/q /mnt/allotted
says 4 'rfs: quota set /no/x: not found' admin quota set /no/x
says 1 'rfs: mkdir /ada: exists' admin mkdir /ada

# Mounts of a part of the cluster.
admin mount -o log=/mnt/job.log --job 7 --background /mnt/job; mount --bind ../bob /mnt/bound
(cd /mnt/job; says 2 '*:/jobs/7*' admin trash empty .; mkdir 'a b'; admin quota set --local 'a b' --files 5)
(cd /mnt/bound; says 2 '*:/bob*' admin trash empty .)
ln -s /mnt/bound link; admin quota set --local link --files 6
says 0 '* /bob * 6 /jobs/7 * /jobs/7/a b * 5' admin quota ls
`)
}

func TestLocalPathsStayOnTheirMount(t *testing.T) {
	other, _ := newStory(t, smallCluster)
	runAsUsers(t, pathsPrelude+"OTHER="+other.config+`
says 2 '*another cluster*' /mnt/rfs --config $OTHER quota set --local .
says 4 '*no mount of this node*' /mnt/rfs --config $OTHER cache drop :/ada
says 1 '*not on a mount of rfs' admin rm --local /mnt/file
says 1 '*not on a mount of rfs' admin quota set --local /mnt
says 2 '*not in*space*' admin job stage-in 7 /mnt/file :/jobs/70
says 2 '*not in*space*' admin job stage-in 7 /mnt/file --local .
says 2 '*needs the cluster?s key*--local*' user trash empty :/ada

mkdir -p t/inner closed; touch ../bob/f closed/f; ln -s ../bob link; mount --bind ../bob t/inner
says 1 '*t/inner is a mount point*' admin rm -r --local t
says 1 '*is a mount point*' admin rm -r --local "${PWD%/*}"
says 2 '*".." is refused*' admin rm -rf --local . ..
says 0 '' admin rm -rf --local link/ nothing/there
says 0 f user ls --local ../bob
says 1 '*permission denied' user rm --local closed/f
user mkdir --local -p mine/x; says 0 1234 stat -c %u mine/x
user put --local /mnt/file mine/x; user get --local mine/x/file mine/x/back; cmp /mnt/file mine/x/back
says 1 '*not on a mount of rfs' admin put --local /mnt/file /mnt/job/
(cd mine; says 0 x user ls --local; user rm -r --local .); says 0 'closed t' ls

# All ways to du count a file with two names once, and add inner accounts.
mkdir -p sum/{a,b,q}; admin quota set :/ada/sum/q; head -c 100 /dev/zero | tee sum/a/f > sum/q/f; ln sum/a/f sum/b/f
sync sum/*/f sum/* sum; admin wait --local sum/*/f
for way in :/ada/sum '--local sum' '--local :/ada/sum' '--by user :/ada/sum'; do says 0 '* 200 B 6 *' admin du $way; done

# Each way to a tree gives the same hash.
mkdir tree; echo x > tree/f; ln -s f tree/link; mkfifo tree/pipe; cp -a tree /mnt; admin snapshot create :/ada s
for p in tree tree/f tree/link; do
	admin hash {/mnt,.,:/ada,.snapshots/s,:/ada/.snapshots/s}/$p > /mnt/sums
	says 0 ' 5 +([^ ])' eval 'cut -d " " -f 1 /mnt/sums | uniq -c'
done
`)
}
