package harness

import "testing"

func TestNamesAsPeopleTypeThem(t *testing.T) {
	all := []Starter{{Name: "rfs 4+2"}, {Name: "GlusterFS 4+2"}, {Name: "MooseFS x3"}}
	for word, want := range map[string]int{"rfs": 0, "RFS": 0, "gluster": 1, "moosefs": 2, "x3": 2} {
		if got, err := Only(all, []string{word}); len(got) != 1 || got[0].Name != all[want].Name {
			t.Errorf("%q chooses %v: %v", word, got, err)
		}
	}
}
