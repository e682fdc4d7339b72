package fair

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func push(q *Queue[string], name string, k Key, cost int64, n int) {
	for range n {
		q.Push(&Item[string]{Key: k, Cost: cost, Value: name})
	}
}

func wantOrder(t *testing.T, q *Queue[string], want string) {
	t.Helper()
	got := ""
	for range want {
		got += q.Pop().Value
	}
	if got != want {
		t.Fatalf("served %s, want %s", got, want)
	}
}

func TestUsersShareBeforeJobs(t *testing.T) {
	var q Queue[string]
	push(&q, "a", Key{1, 1}, 1, 9)
	push(&q, "b", Key{1, 2}, 1, 9)
	push(&q, "X", Key{2, 3}, 1, 4)
	wantOrder(t, &q, "aXbXaXbXabab")
}

func TestSharesAreOfCost(t *testing.T) {
	var q Queue[string]
	push(&q, "B", Key{User: 1}, 4, 9)
	push(&q, "s", Key{User: 2}, 1, 9)
	wantOrder(t, &q, "BssssBssssB")
}

func TestAnIdleUserGoesFirstAndHasSavedNothing(t *testing.T) {
	var q Queue[string]
	push(&q, "a", Key{User: 1}, 1, 9)
	push(&q, "b", Key{User: 2}, 1, 9)
	wantOrder(t, &q, "ababa")
	push(&q, "Q", Key{User: 3}, 1, 3)
	push(&q, "!", Urgent, 1, 2)
	wantOrder(t, &q, "!!QbaQbaQ")
}

func TestAUserWhoWasPassedOverHasSavedNothing(t *testing.T) {
	var q Queue[string]
	push(&q, "a", Key{User: 1}, 1, 9)
	push(&q, "b", Key{User: 2}, 1, 9)
	for range 5 {
		q.Take(q.First(func(x *Item[string]) bool { return x.Value == "b" }))
	}
	wantOrder(t, &q, "ababababaaaaa")
}

func TestAQueueForgetsIdleKeysAndAllocatesNothing(t *testing.T) {
	var q Queue[string]
	x := new(Item[string])
	for i := range uint32(1000) {
		x.Key = Key{i, i}
		if q.Push(x); !q.Remove(x) || q.Remove(x) || q.Pop() != nil {
			t.Fatal("the item did not leave exactly once")
		}
	}
	if n := len(q.root.children); n > keptIdle {
		t.Errorf("%d idle users are kept", n)
	}
	if n := testing.AllocsPerRun(100, func() { q.Push(x); q.Pop() }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestGate(t *testing.T) { synctest.Test(t, testGate) }

func testGate(t *testing.T) {
	var g Gate
	g.SetCapacity(2, 1)
	storm, quiet, third := Key{1, 1}, Key{User: 2}, Key{User: 3}
	if !g.TryEnter(storm, 2) || g.TryEnter(storm, 1) || !g.TryEnter(quiet, 1) || !g.TryEnter(Urgent, 5) {
		t.Fatal("only a quiet user and urgent requests may enter a full gate")
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	entered := make(chan error)
	go func() { entered <- g.Enter(t.Context(), third, 1) }()
	if g.Enter(ctx, storm, 1) == nil {
		t.Fatal("entered a full gate")
	}
	time.Sleep(time.Second)
	g.Leave(Urgent, 5)
	g.Leave(quiet, 1)
	g.Leave(storm, 2)
	if err := <-entered; err != nil {
		t.Fatal(err)
	}
	g.Leave(third, 1)
	if w := g.Waits(); len(w) != 2 || w[0].Key != third || w[0].Behind != storm || w[0].Load/w[0].Rate != 2 {
		t.Errorf("waits: %+v", w)
	}
	time.Sleep(2 * period)
	if len(g.Waits())+len(g.present)+g.Waiting() != 0 || g.used != 0 {
		t.Error("the gate is not empty")
	}
}
