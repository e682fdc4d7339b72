package demo

import (
	"errors"
	"os"
	"testing"
)

func TestDamageOfTheBigFileIsNoticed(t *testing.T) {
	f, quiet := newBigFile(t.TempDir()+"/f", 2*pieceSize+5000, 1), func(int, int64) {}
	for name, damage := range map[string]func([]byte) []byte{
		"a bit":                    func(b []byte) []byte { b[len(b)-1] ^= 1; return b },
		"a block of another piece": func(b []byte) []byte { copy(b[4096:8192], b[pieceSize+4096:]); return b },
		"too short":                func(b []byte) []byte { return b[:2*pieceSize] },
		"too long":                 func(b []byte) []byte { return append(b, 0) },
	} {
		if err := errors.Join(f.write(t.Context(), quiet), f.verify(t.Context(), quiet)); err != nil {
			t.Fatal(err)
		}
		b, err := os.ReadFile(f.path)
		if err = errors.Join(err, os.WriteFile(f.path, damage(b), 0o600)); err != nil {
			t.Fatal(err)
		}
		if f.verify(t.Context(), quiet) == nil {
			t.Errorf("%s: not noticed", name)
		}
	}
}
