package controlserver

import (
	"os"
	"strconv"
	"strings"

	"rfs/internal/host"
	"rfs/internal/tree/permit"
)

// Identify looks a thread up in /proc. It reports false for one in a pid namespace that this process does not see.
//
// The thread must be waiting for the answer to a request. Until then it cannot exit, not even by SIGKILL, so no other
// thread can get its id.
func Identify(tid uint32) (c permit.Caller, ok bool) {
	if tid == 0 || !host.OwnProc() {
		return c, false
	}
	status, _ := os.ReadFile(procFile(tid, "status"))
	var uids, gids []uint32
	for line := range strings.Lines(string(status)) {
		switch name, value, _ := strings.Cut(line, ":"); name {
		case "Uid":
			uids = numbers(value)
		case "Gid":
			gids = numbers(value)
		case "Groups":
			c.Groups = numbers(value)
		case "CapEff":
			c.Caps, _ = strconv.ParseUint(strings.TrimSpace(value), 16, 64)
		}
	}
	if len(uids) != 4 || len(gids) != 4 { // real, effective, saved, file system
		return permit.Caller{}, false
	}
	c.UID, c.GID = uids[3], gids[3]
	if c.Caps != 0 {
		c.UIDs, c.GIDs = readIDMap(tid, "uid_map"), readIDMap(tid, "gid_map")
	}
	return c, true
}

func procFile(tid uint32, name string) string { return "/proc/" + strconv.Itoa(int(tid)) + "/" + name }

func numbers(text string) []uint32 {
	all := []uint32{}
	for s := range strings.FieldsSeq(text) {
		if n, err := strconv.ParseUint(s, 10, 32); err == nil {
			all = append(all, uint32(n))
		}
	}
	return all
}

// readIDMap reads a thread's uid_map or gid_map. It returns nil for a thread in this process's user namespace, because
// that map refers to the parent namespace of both.
func readIDMap(tid uint32, name string) permit.IDMap {
	theirs, _ := os.ReadFile(procFile(tid, name))
	ours, _ := os.ReadFile("/proc/self/" + name) // a kernel without user namespaces has neither
	if string(theirs) == string(ours) {
		return nil
	}
	return numbers(string(theirs))
}
