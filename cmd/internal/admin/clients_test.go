package admin

import (
	"slices"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
)

func TestClientsOf(t *testing.T) {
	all := []attr.SessionInfo{{ID: 1, Name: "node1.site:77"}, {ID: 2, Name: "node1.site:78"}, {ID: 3, Name: "node11:5"}, {ID: 4, Name: "[::1]:9"}}
	for name, want := range map[string][]rfs.SessionID{
		"node1": {1, 2}, "NODE1.site": {1, 2}, "node1.site:78": {2}, "node11": {3}, "4": {4}, "[::1]": {4}, "node": nil, "7": nil, "": nil,
	} {
		var got []rfs.SessionID
		for _, s := range clientsOf(all, name) {
			got = append(got, s.ID)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%q stands for %v, want %v", name, got, want)
		}
	}
}
