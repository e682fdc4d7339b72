package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"rfs/internal/base/textfile"
)

func numbered(format string, n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, format, i)
	}
	return b.String()
}

func TestHugeFilesGetShortErrors(t *testing.T) {
	for name, x := range map[string]struct{ text, want string }{
		"bytes":         {strings.Repeat("# comment\n", 30_000), "more than 256 KiB"},
		"keys":          {numbered("k%d=1\n", 20_000), "more than 5000 keys"},
		"tables":        {numbered("[t%d]\n", 20_000), "more than 5000 keys"},
		"keys in line":  {"a={" + numbered("k%d=1,", 20_000) + "z=1}", "more than 5000 keys"},
		"parts of name": {strings.Repeat("a.", 20_000) + "a=1", "more than 5000 keys"},
		"addresses":     {"meta=[" + numbered(`"h%d:1",`, 20_000) + "]", "more than 5000 keys"},
		"unknown keys":  {numbered("k%d=1\n", 500), "480 more unknown keys"},
		"long name":     {strings.Repeat("k", 200_000) + "=1", "unknown key"},
	} {
		path := filepath.Join(t.TempDir(), "client.toml")
		if err := os.WriteFile(path, []byte(x.text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := LoadClient(path); err == nil || !strings.Contains(err.Error(), x.want) || len(err.Error()) > 10_000 {
			t.Errorf("%s: %.300v; want a short error with %q", name, err, x.want)
		}
	}
}

func TestFilesWithoutAnEnd(t *testing.T) {
	key := filepath.Join(t.TempDir(), "key")
	if err := errors.Join(os.WriteFile(key, nil, 0o600), os.Truncate(key, 1<<36)); err != nil {
		t.Fatal(err)
	}
	const zero = "/dev/zero"
	secure := Transport{TLSCert: zero, TLSKey: zero, TLSCA: zero}
	_, client := LoadClient(zero)
	_, daemon := LoadDaemon(zero)
	_, identity := ReadKey(key)
	_, certificates := secure.LoadTLS()
	for i, err := range []error{client, daemon, identity, certificates, CheckFiles("/none", secure, "")} {
		if !errors.Is(err, textfile.ErrTooLarge) {
			t.Errorf("%d: %v", i, err)
		}
	}
}

func TestWrittenClientHasOnlyWhatWasSet(t *testing.T) {
	write := func(c Client) string {
		t.Helper()
		path, err := WriteClient(t.TempDir(), c)
		if err != nil {
			t.Fatal(err)
		}
		if read, err := LoadClient(path); err != nil || !reflect.DeepEqual(read, c) {
			t.Errorf("read as %+v, %v; want %+v", read, err, c)
		}
		b, _ := os.ReadFile(path)
		return string(b)
	}
	c := DefaultClient()
	c.Meta, c.KeyFile = []string{"a:1"}, "/k"
	if text := write(c); text != "key_file = '/k'\nmeta = ['a:1']\n" {
		t.Errorf("written as\n%s", text)
	}
	c.Transport.ArenaGrows = false
	if text := write(c); !strings.Contains(text, "arena = '256MiB'") {
		t.Errorf("an arena that keeps its size is written as\n%s", text)
	}
	class := 104
	c.Transport.GIDIndex, c.Transport.Arena, c.Transport.Device = 0, Size{1 << 30}, []Device{{Name: "mlx5_0", TrafficClass: &class}}
	if text := write(c); strings.Count(text, " = ") != 6 {
		t.Errorf("written as\n%s", text)
	}
}
