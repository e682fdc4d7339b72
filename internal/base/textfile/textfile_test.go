package textfile

import (
	"errors"
	"os"
	"strings"
	"testing"
)

func TestLimit(t *testing.T) {
	text := strings.Repeat("x", 1024)
	if b, err := ReadFrom(strings.NewReader(text), "a", 1024); err != nil || string(b) != text {
		t.Errorf("at the limit: %d bytes, %v", len(b), err)
	}
	if _, err := ReadFrom(strings.NewReader(text+"x"), "a", 1024); !errors.Is(err, ErrTooLarge) || !strings.Contains(err.Error(), "1 KiB") {
		t.Errorf("above the limit: %v", err)
	}
	if _, err := Read("/dev/zero", 1<<20); err == nil || !strings.Contains(err.Error(), "/dev/zero is too large, with more than 1 MiB") {
		t.Errorf("a file without an end: %v", err)
	}
	if _, err := Read(t.TempDir()+"/none", 1024); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("no file: %v", err)
	}
}
