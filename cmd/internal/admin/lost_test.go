package admin

import (
	"strings"
	"testing"

	"rfs/fsck"
)

func TestNoLossIsAcceptedThatARepairCanUndo(t *testing.T) {
	for problem, remedy := range map[string]string{"": "--repair", "the file is being written": "being written"} {
		r := FsckReport{result: &fsck.Result{Findings: []fsck.Finding{{Kind: fsck.Quarantined, Problem: problem}}}}
		var said strings.Builder
		if err := r.AcceptLoss(t.Context(), nil, &said); err != nil || !strings.Contains(said.String(), remedy) {
			t.Errorf("%v: %s", err, &said)
		}
	}
}
