package harness

import (
	"errors"
	"os"
	"strings"
	"testing"
)

func TestAServerThatFailsIsReportedAndLeavesNothing(t *testing.T) {
	w, err := NewWorkdir(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	s, err := w.Serve("broken", w.Command(t.Context(), Here, "echo no such disk; exit 3"))
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Await(t.Context(), func() error { return os.ErrNotExist }); err == nil || !strings.Contains(err.Error(), "it has exited") {
		t.Errorf("Await: %v", err)
	}
	if err := w.Close(); err == nil || !strings.Contains(err.Error(), "no such disk") {
		t.Errorf("Close: %v", err)
	}
	if _, err := os.Stat(w.Dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the directory is left: %v", err)
	}
}
