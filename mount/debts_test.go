package mount

import (
	"context"
	"strings"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs/internal/base/fair"
	"rfs/raftmeta/attr"
)

// indebted is a metadata client whose callers are always in debt.
type indebted struct {
	limitedMeta
	waited, paced bool // for all of the debt; for the part beyond a listing's lead
}

func (m *indebted) Debt(context.Context) (func(int), bool) {
	return func(ahead int) { m.waited, m.paced = ahead == 0, ahead == listingAhead }, true
}

// A request is written as its operation and its inode, or the inode that it finds. Capitals are directories, and "!"
// marks a wait.
func TestAThreadPaysItsDebtOutsideTheLocksOfTheKernel(t *testing.T) {
	for what, requests := range map[string]string{
		"rename":      "lookup:A getattr:A! lookup:B getattr:B! lookup:f lookup:g getattr:A getattr:B rename:A",
		"renameat":    "getattr:A! getattr:B lookup:f lookup:g getattr:A rename:A getattr:A!",
		"a directory": "getattr:A! lookup:C lookup:g getattr:A getattr:B getattr:C rename:A",
		"create":      "getattr:A! lookup:f getattr:A create:A write:f flush:f getattr:A!",
		"misses":      strings.Repeat("lookup:f getattr:A ", longestCall/2) + "lookup:f getattr:A!",
		"a listing":   strings.Repeat("readdir:A ", 2*maxAhead) + "getattr:A!",
		"no walk":     strings.Repeat("setattr:f ", maxAhead) + "setattr:f!",
	} {
		fs, meta := newFileSystem(t.Context(), Config{}), new(indebted)
		fs.limited.meta = meta
		for i, request := range strings.Fields(requests) {
			op, name, _ := strings.Cut(request, ":")
			meta.waited, meta.paced = false, false
			c := fs.begin(op, nil, &fuse.InHeader{NodeId: uint64(name[0])})
			if meta.waited != strings.HasSuffix(name, "!") || fair.MayOwe(c) == (op == "write" || op == "flush") {
				t.Errorf("%s, request %d, %s: waited %v, may owe %v", what, i, request, meta.waited, fair.MayOwe(c))
			}
			if meta.paced != (op == "readdir") {
				t.Errorf("%s, request %d, %s: paced as a listing: %v", what, i, request, meta.paced)
			}
			if op == "lookup" && name < "a" {
				fs.foundInDebt(c, &fuse.EntryOut{NodeId: c.node, Attr: fuse.Attr{Mode: attr.TypeDir}})
			}
		}
	}
}

func TestPagesDoNotWaitWhileAnotherUserHasTheFileOpen(t *testing.T) {
	fs := newFileSystem(t.Context(), Config{})
	handles := []*file{{opener: 1}, {opener: 1}, {opener: 2}, {opener: 2}}
	for i, h := range handles {
		fs.kept.open(5, h, 0, 0)
		if got := (&call{op: "read", sharers: &h.kept.users}).MayOwe(); got != (i >= 2) {
			t.Errorf("after open %d: %v", i, got)
		}
	}
	for i, h := range handles {
		fs.kept.beginClose(h)
		if got := (&call{op: "read", sharers: &h.kept.users}).MayOwe(); got != (i == 0) {
			t.Errorf("after close %d: %v", i, got)
		}
	}
}

func TestAWriteDoesNotWaitWhileAnotherUserMayWrite(t *testing.T) {
	fs := newFileSystem(t.Context(), Config{})
	handles := []*file{{opener: 1, access: unix.O_WRONLY}, {opener: 2}, {opener: 2, access: unix.O_RDWR}}
	for i, h := range handles {
		fs.kept.open(5, h, 0, 0)
		if got := h.kept.writers.several.Load(); got != (i == 2) {
			t.Errorf("after open %d: %v", i, got)
		}
	}
	if fs.kept.beginClose(handles[2]); handles[0].kept.writers.several.Load() {
		t.Error("a closed handle counts")
	}
}
