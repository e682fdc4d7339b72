package archtest

import (
	"strconv"
	"testing"
)

// clientSide has the packages that only use files. Their programs must not carry the daemon.
var clientSide = []string{
	"rfs/raftmeta/session", "rfs/client", "rfs/internal/connect", "rfs/mount", "rfs/transfer", "rfs/rfsclient",
}

// daemonSide has what those must not import, directly or indirectly. The layers alone would allow some of it.
var daemonSide = []string{
	"rfs/node", "rfs/server", "rfs/chunkstore", "rfs/raftmeta/replica", "rfs/raftmeta/state",
	"github.com/cockroachdb/pebble", "go.etcd.io/raft", "net/http/pprof",
}

func TestClientsDoNotLinkTheDaemon(t *testing.T) {
	pkgs := sources(t)
	for _, from := range clientSide {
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
					if innermost(daemonSide, to) >= 0 {
						t.Errorf("a client links a part of the daemon: %s", way[to])
					} else {
						next = append(next, to)
					}
				}
			}
		}
	}
}
