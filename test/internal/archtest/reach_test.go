package archtest

import (
	"strconv"
	"strings"
	"testing"
)

// usersOfFiles only use files: their programs must carry neither the database nor the Raft of the metadata service.
var usersOfFiles = []string{"rfs/raftmeta/session", "rfs/client", "rfs/mount", "rfs/transfer"}

func TestUsersOfFilesDoNotReachPebbleOrRaft(t *testing.T) {
	pkgs := sources(t)
	for _, from := range usersOfFiles {
		if pkgs[from] == nil {
			t.Errorf("%s is not there", from)
		}
		way := map[string]string{from: from} // to each package that it imports, at any depth
		for next := []string{from}; len(next) > 0; next = next[1:] {
			for _, f := range pkgs[next[0]] {
				for _, spec := range f.ast.Imports {
					to, _ := strconv.Unquote(spec.Path.Value)
					if way[to] != "" {
						continue
					}
					way[to] = way[next[0]] + " -> " + to
					next = append(next, to)
					if strings.HasPrefix(to, "github.com/cockroachdb/pebble") || strings.HasPrefix(to, "go.etcd.io/raft") {
						t.Errorf("%s: import the room that you need (see rfs/raftmeta)", way[to])
					}
				}
			}
		}
	}
}
