package verbs_test

import (
	"strings"
	"testing"

	"rfs/cgo/ibverbs/fake"
	"rfs/verbs"
	"rfs/verbs/verbstest"
)

// TestFake runs the suite through cgo, on a C provider that fills context->ops.
func TestFake(t *testing.T) {
	l, err := fake.Lib()
	if err != nil {
		t.Skip(err)
	}
	rounds := 2000
	if testing.Short() {
		rounds = 100 // in the rig two threads that wait for each other are slow
	}
	verbstest.Run(t, verbstest.Env{
		Provider: verbs.FromLib(l), Devices: [2]string{"fake0", "fake1"}, Rounds: rounds,
		Memlock: func(limit uint64, f func() error) error {
			fake.LimitRegistered(limit)
			defer fake.LimitRegistered(0)
			return verbstest.LimitMemlock(limit, f)
		},
	})
}

// The fake's first P_Key is that of a limited member, which reaches only full members. The suite above would fail with
// it.
func TestPKey(t *testing.T) {
	l, err := fake.Lib()
	if err != nil {
		t.Skip(err)
	}
	c, err := verbs.Open(verbs.FromLib(l), "fake0")
	if err != nil {
		t.Fatal(err)
	}
	for _, x := range []struct {
		key  uint16
		want int
		says string
	}{{0, 1, ""}, {0x7fff, 1, ""}, {0xffff, 1, ""}, {0x8001, 0, "no P_Key 0x8001, only [0x7fff 0xffff]"}} {
		if i, err := c.PKeyIndex(1, x.key); i != x.want || (err != nil) != (x.says != "") || err != nil && !strings.Contains(err.Error(), x.says) {
			t.Errorf("P_Key %#x: %d, %v", x.key, i, err)
		}
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}
}

func TestQueuesAreSpreadOverVectors(t *testing.T) {
	l, err := fake.Lib()
	if err != nil {
		t.Skip(err)
	}
	c, err := verbs.Open(verbs.FromLib(l), "fake0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}()
	before := fake.QueuesOnVectors()
	for range 2 * len(before) {
		q, err := c.CreateCQ(1)
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := q.Close(); err != nil {
				t.Error(err)
			}
		}()
	}
	for i, n := range fake.QueuesOnVectors() {
		if n-before[i] != 2 {
			t.Errorf("%d of %d queues are on vector %d, want 2", n-before[i], 2*len(before), i)
		}
	}
}
