package overview

import (
	"testing"

	"rfs/raftmeta/attr"
)

func TestAReplicaThatIsCutOffLags(t *testing.T) {
	group := []attr.ReplicaStatus{{Commit: 900, Applied: 890}, {Commit: 100, Applied: 100}}
	for i, want := range []uint64{10, 800} {
		if got := Lag(group[i], group); got != want {
			t.Errorf("replica %d lags by %d, want %d", i, got, want)
		}
	}
}
