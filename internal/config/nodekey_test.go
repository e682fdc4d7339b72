package config

import (
	"bytes"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"rfs"
	"rfs/internal/base/nodekey"
)

const goldenNodeKey = `version = 3
id = "07000000-0000-0000-0000-000000000000"

[node]
name = "n17"
expires = 1800000000
peers = [
  "506e63f5a9b75685b9ab42d744af612a708fa8c2f141dcd1adb63e15cab62d0b",
]

[[keys]] # b6b7e76b
role = "client"
made = "1970-01-01"
key = "42d611be530ea48a640563510d9ca8c3192270c7412d3b88c6d097f009bfe936"
parent = "65da934d71d6770d"
`

func TestGoldenNodeKey(t *testing.T) {
	cluster := Identity{rfs.UUID{7}, []Key{{Role: rfs.KeyMember, Secret: bytes.Repeat([]byte{1}, KeySize)}, newKey(rfs.KeyScheduler, "")}}
	id, err := NodeIdentity(cluster, nodekey.Label{Name: "n17", Expires: 1800000000}, time.Unix(0, 0).UTC())
	if _, text, _ := strings.Cut(string(id.text()), "\n"); err != nil || text != goldenNodeKey {
		t.Errorf("%v; the file is\n%s", err, text)
	}
	if got, err := parseKeys([]byte(goldenNodeKey)); err != nil || !reflect.DeepEqual(got, id) {
		t.Errorf("it is read as %+v, %v", got, err)
	}
	for good, bad := range map[string]string{`"client"`: `"member"`, `parent = "`: `parent = "00`, "n17": "", `  "`: `"0`} {
		if _, err := parseKeys([]byte(strings.Replace(goldenNodeKey, good, bad, 1))); err == nil {
			t.Errorf("a file with %q for %q is accepted", bad, good)
		}
	}
	if _, err := NodeIdentity(id, nodekey.Label{Name: "child"}, time.Now()); !errors.Is(err, rfs.ErrPermission) {
		t.Errorf("a node key as a parent: %v", err)
	}
	for _, name := range []string{"", "a/b", "..", "-a", "N17", "a\nb", strings.Repeat("n", 65)} {
		if _, err := NodeIdentity(cluster, nodekey.Label{Name: name}, time.Now()); !errors.Is(err, rfs.ErrInvalid) {
			t.Errorf("the name %q: %v", name, err)
		}
	}
}
