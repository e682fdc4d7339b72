package main

import (
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"rfs/cmd/internal/treetest"
)

// A difference from `rsync -aHAXS` that is meant is a row of the table in docs/user/copying.md. It says which other
// result the commands must have.
type difference struct {
	name     string
	commands []string     // nil: all
	ask      func(*trial) // changes the flags of rsync
	amend    func(*trial) // changes its result
}

var (
	syncs      = []string{"sync", "sync -aHAXS"}
	stagings   = []string{"stage-in", "stage-out"}
	inheriting = []string{"sync", "put -r", "put -a", "get -r", "get -a"}
)

var differences = []difference{
	{name: "hard links", commands: []string{"sync", "put -r", "get -r"}, ask: func(x *trial) {
		x.rsyncFlags = append(x.rsyncFlags, "--no-H")
	}},
	{name: "devices, pipes and sockets", commands: []string{"put -r", "get -r"}, ask: func(x *trial) {
		x.skip(func(path string) bool { return x.source[path].IsSpecial() })
	}},
	{name: "a file and a directory of one name", commands: []string{"put -r", "put -a", "get -r", "get -a", "clone -r", "stage-in", "stage-out"}, ask: func(x *trial) {
		x.fail(func(source, before treetest.Facts) bool {
			return before.IsDir() != source.IsDir() && (before["type"] != "L" || x.is("clone"))
		})
	}},
	{name: "a symbolic link in the place of a file", commands: []string{"put -r", "get -r"}, ask: func(x *trial) {
		x.fail(func(source, before treetest.Facts) bool { return source["type"] == "L" && before["type"] != "L" })
	}},
	{name: "the destination's attributes and ACLs", commands: inheriting, amend: (*trial).keepOtherAttributes},
	{name: "a change of attributes or ACLs alone", commands: []string{"sync"}, amend: func(x *trial) {
		for path, want := range x.want {
			unnoticed := !want.IsDir() || maps.Equal(x.got[path], x.before[path])
			if unnoticed && want.Agree(x.before[path], "type", "content", "mtime", "mode", "owner") {
				x.want[path] = maps.Clone(x.before[path])
				x.want[path]["first name"] = want["first name"]
			}
		}
	}},
	{name: "directories that exist", commands: []string{"put -r", "get -r"}, amend: func(x *trial) {
		for path := range x.before {
			x.keepDir(path)
		}
	}},
	{name: "a destination that exists", commands: stagings, amend: func(x *trial) {
		if !x.fresh {
			x.keepDir("")
		}
	}},
	{name: "the stored SHA-256", commands: []string{"put -r", "put -a"}, amend: func(x *trial) {
		const sum = "user.rfs.sha256"
		for path, want := range x.want {
			want[sum] = x.got[path][sum]
		}
	}},
	{name: "journals", commands: stagings, amend: func(x *trial) {
		isJournal := func(path string, _ treetest.Facts) bool { return strings.HasPrefix(path, "/.rfs-staging.") }
		if maps.DeleteFunc(x.want, isJournal); x.fails {
			maps.DeleteFunc(x.got, isJournal)
			x.keepDir("")
		}
	}},
	{name: "the destination's own hard links", amend: (*trial).loosenOwnLinks},
	{name: "the state of a sync", commands: syncs, ask: func(x *trial) {
		x.skip(func(path string) bool { return path == syncState })
	}},
	{name: "mounts in the destination", commands: syncs, ask: func(x *trial) {
		if x.to != byKey && slices.Contains(x.flags, "--delete") {
			x.leave(extraMount)
		}
	}},
	{name: "accounts in a snapshot", commands: syncs, ask: func(x *trial) {
		if x.from == inSnapshot {
			x.leave(innerAccount)
		}
	}},
}

// fail wants some names to fail that both sides have.
func (x *trial) fail(which func(source, before treetest.Facts) bool) {
	if x.skip(func(path string) bool { return x.before[path] != nil && which(x.source[path], x.before[path]) }) {
		x.fails = true
	}
}

// skip leaves some paths of the source out, and reports whether there are any.
func (x *trial) skip(which func(path string) bool) (some bool) {
	for _, path := range slices.Sorted(maps.Keys(x.source)) {
		if which(path) && !slices.ContainsFunc(x.named, func(left string) bool { return strings.HasPrefix(path+"/", left+"/") }) {
			x.leave(path)
			some = true
		}
	}
	return some
}

// leave wants a path to be named, and to stay as the destination has it.
func (x *trial) leave(path string) {
	x.named = append(slices.DeleteFunc(x.named, func(below string) bool { return strings.HasPrefix(below, path+"/") }), path)
	x.rsyncFlags = append(x.rsyncFlags, "--exclude="+path)
}

// keepOtherAttributes adds the attributes that `rsync -a` leaves or lets a name inherit. A new name inherits nothing where
// the source has a default ACL: its source has escaped that one, and may be private.
func (x *trial) keepOtherAttributes() {
	const inherited = "system.posix_acl_default"
	byInode := map[string]treetest.Facts{}
	for _, before := range x.before {
		byInode[before["inode"]] = before
	}
	for _, path := range slices.Sorted(maps.Keys(x.want)) {
		want, first := x.want[path], x.got[path]["first name"]
		dir := first[:max(strings.LastIndex(first, "/"), 0)]
		if old := byInode[x.got[path]["inode"]]; old.Agree(want, "type", "content") {
			want.AddAttributes(old)
		} else if x.source[dir][inherited] == "" && x.want[dir][inherited] != "" {
			want.AddAttributes(x.plain[first])
		}
	}
}

// loosenOwnLinks is for the hard links of the destination that the command is not asked to make. rsync changes the
// attributes of such a file in place. A command may replace the copy instead, so that the other name stays as it was.
func (x *trial) loosenOwnLinks() {
	for path, before := range x.before {
		if len(x.before.Names(path)) == 1 || x.want[path] == nil || x.got[path] == nil {
			continue
		}
		copied := x.source[path].Agree(x.want[path], "type", "content", "mtime")
		if !copied || slices.Contains(x.rsyncFlags, "--no-H") {
			x.got.Detach(path)
			x.want.Detach(path)
		}
		alone := maps.Clone(before)
		if alone["first name"] = path; !copied && maps.Equal(x.got[path], alone) {
			x.want[path] = alone
		}
	}
}

// keepDir wants a directory of the destination to keep all but its mtime.
func (x *trial) keepDir(path string) {
	if x.before[path].IsDir() {
		x.want[path] = maps.Clone(x.before[path])
		x.want[path]["mtime"] = x.got[path]["mtime"]
	}
}

func TestTheManualListsEachDifferenceFromRsync(t *testing.T) {
	page, err := os.ReadFile("../../docs/user/copying.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(page), "| difference | commands | what they do |\n| --- | --- | --- |\n")
	table, _, _ = strings.Cut(table, "\n\n")
	rows := strings.Split(table, "\n")
	if len(rows) != len(differences) {
		t.Fatalf("the table has %d rows, and the test knows %d differences", len(rows), len(differences))
	}
	for i, d := range differences {
		commands := "all"
		if d.commands != nil {
			commands = "`" + strings.Join(d.commands, "`, `") + "`"
		}
		if want := "| " + d.name + " | " + commands + " | "; !strings.HasPrefix(rows[i], want) {
			t.Errorf("row %d is\n%s\nwant\n%s", i+1, rows[i], want)
		}
	}
}
