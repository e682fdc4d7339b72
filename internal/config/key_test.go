package config

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"rfs"
)

func TestKey(t *testing.T) {
	path := filepath.Join(t.TempDir(), "cluster.key")
	wantError := func(want string) {
		t.Helper()
		if _, err := ReadKey(path); err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), path) {
			t.Errorf("error %v: want %q", err, want)
		}
	}
	wantError("does not exist: copy it from another node")
	id := NewIdentity()
	if err := id.Write(path); err != nil {
		t.Fatal(err)
	}
	if have, err := ReadKey(path); err != nil || !reflect.DeepEqual(have, id) || len(have.Keys) != 1 {
		t.Fatalf("read %v, %v; want %v", have, err, id)
	}
	if err := id.Write(path); err == nil || !strings.Contains(err.Error(), "exists already") {
		t.Errorf("a second key: %v", err)
	}
	if err := os.Chmod(path, 0o644); err != nil {
		t.Fatal(err)
	}
	wantError("chmod 600")
	if err := os.Chmod(path, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{"", "abc", "id = '" + id.ID.String() + "'\nkey = 'abcd'\n", "key = '" + strings.Repeat("ab", 32) + "'\n"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		wantError("is no key file (with an id, and a key of 64 hexadecimal digits)")
	}
}

// A batch system reads its key by its group, as a file of root or a Secret of Kubernetes.
func TestKeyOfAGroup(t *testing.T) {
	member := NewIdentity()
	both, _, err := member.Add(rfs.KeyScheduler, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	for _, x := range []struct {
		id   Identity
		mode os.FileMode
		want string
	}{
		{both.WithRole(rfs.KeyScheduler), 0o440, ""},
		{both.WithRole(rfs.KeyScheduler), 0o640, ""},
		{both.WithRole(rfs.KeyScheduler), 0o660, "other users can read it: chmod 600"},
		{both.WithRole(rfs.KeyScheduler), 0o444, "other users can read it: chmod 600"},
		{member, 0o440, "its group can read a key that allows everything"},
		{both, 0o640, "its group can read a key that allows everything"},
	} {
		path := filepath.Join(t.TempDir(), "slurm.key")
		if err := errors.Join(x.id.Write(path), os.Chmod(path, x.mode)); err != nil {
			t.Fatal(err)
		}
		if _, err := ReadKey(path); (err == nil) != (x.want == "") || err != nil && !strings.Contains(err.Error(), x.want) {
			t.Errorf("%d keys, mode %04o: %v, want %q", len(x.id.Keys), x.mode, err, x.want)
		}
	}
	if os.Getuid() != 0 {
		return
	}
	path := filepath.Join(t.TempDir(), "slurm.key")
	if err := errors.Join(both.WithRole(rfs.KeyScheduler).Write(path), os.Chmod(path, 0o640), os.Chown(path, 1, 1)); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadKey(path); err == nil || !strings.Contains(err.Error(), "chmod 600") {
		t.Errorf("the file of another user: %v", err)
	}
}

// Every release reads release 0.1's key file. It is also what a cluster with one key writes.
func TestKeyFileVersions(t *testing.T) {
	const released = "# The identity and key of an rfs cluster: whoever has it is a member.\n" +
		"id = \"7f3c1e2a-0d4b-4c5e-9f60-112233445566\"\nkey = \"000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f\"\n"
	path := filepath.Join(t.TempDir(), "cluster.key")
	read := func() Identity {
		t.Helper()
		id, err := ReadKey(path)
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	if err := os.WriteFile(path, []byte(released), 0o600); err != nil {
		t.Fatal(err)
	}
	id := read()
	if id.Keys[0].Role != rfs.KeyMember || id.Keys[0].Secret[31] != 31 {
		t.Fatalf("read %+v", id)
	}
	old := id.Keys[0].Name()
	day := time.Date(2026, 5, 4, 0, 0, 0, 0, time.UTC)
	for _, role := range []rfs.KeyRole{rfs.KeyClient, rfs.KeyMember} {
		var err error
		if id, _, err = id.Add(role, day); err != nil {
			t.Fatal(err)
		}
		if err := id.Replace(path); err != nil {
			t.Fatal(err)
		}
		if have := read(); !reflect.DeepEqual(have, id) {
			t.Fatalf("read %+v; want %+v", have, id)
		}
	}
	if id.Keys[1].Name() != old || id.Keys[2].Role != rfs.KeyClient {
		t.Errorf("the order is %v", id.Keys)
	}
	if _, err := id.WithRole(rfs.KeyMember).Retire("00000000"); !errors.Is(err, rfs.ErrNotFound) {
		t.Error(err)
	}
	id, err := id.WithRole(rfs.KeyMember).Retire(old)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := id.Retire(id.Keys[0].Name()); err == nil || !strings.Contains(err.Error(), "add one first") {
		t.Errorf("the last key of the members: %v", err)
	}
	if text := string(id.text()); strings.Contains(text, "version") {
		t.Errorf("one key, which the first release could read, is written as\n%s", text)
	}
	if err := os.WriteFile(path, []byte("version = 4\nid = 'x'\nnews = 1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadKey(path); err == nil || !strings.Contains(err.Error(), "version 4, and this rfs knows 3: upgrade") {
		t.Errorf("a later version: %v", err)
	}
	if err := os.WriteFile(path, []byte("id = 'x'\nkey = 00ff00ff00ff\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadKey(path); err == nil || strings.Contains(err.Error(), "00ff") {
		t.Errorf("an error has the secret: %v", err)
	}
}
