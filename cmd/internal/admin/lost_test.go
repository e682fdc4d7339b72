package admin

import (
	"strings"
	"testing"

	"rfs/fsck"
)

func TestNoLossIsAcceptedThatARepairCanUndo(t *testing.T) {
	r := FsckReport{result: &fsck.Result{Findings: []fsck.Finding{{Kind: fsck.Quarantined}}}}
	var said strings.Builder
	if err := r.AcceptLoss(t.Context(), nil, &said); err != nil || !strings.Contains(said.String(), "--repair") {
		t.Errorf("%v: %s", err, &said)
	}
}
