package sim

import "testing"

// A write is under way when another client reads its bytes and truncates them. Its own client writes them again before it returns.
func TestAWriteThatIsCutOff(t *testing.T) {
	for _, returned := range []bool{false, true} {
		w := &op{client: "a", id: 1, n: 4, call: 1, ret: 6}
		if returned {
			w.ret = 2
		}
		h := &history{seq: 10, ops: []*op{
			w,
			{client: "b", read: true, got: []uint32{1, 1, 1, 1}, n: 4, call: 3, ret: 4},
			{client: "b", n: 4, call: 5, ret: 7},
			{client: "b", read: true, got: []uint32{1, 1, 1, 1}, n: 4, call: 8, ret: 9},
		}}
		if err := h.check(); (err != nil) != returned {
			t.Errorf("returned before: %v; verdict: %v", returned, err)
		}
	}
}

// Only what was cut off of a write is written again. Another client's write to the rest stays.
func TestTheEndOfAWriteIsCutOff(t *testing.T) {
	for _, c := range []struct {
		last []uint32
		ok   bool
	}{{[]uint32{2, 2, 2, 2}, true}, {[]uint32{2, 2, 1, 1}, true}, {[]uint32{1, 1, 1, 1}, false}} {
		h := &history{seq: 10, ops: []*op{
			{client: "a", id: 1, n: 4, call: 1, ret: 8},
			{client: "b", read: true, got: []uint32{1, 1, 1, 1}, n: 4, call: 2, ret: 3},
			{client: "b", off: 2, n: 2, call: 4, ret: 5},
			{client: "c", id: 2, n: 4, call: 6, ret: 7},
			{client: "b", read: true, got: c.last, n: 4, call: 9, ret: 10},
		}}
		if err := h.check(); (err == nil) != c.ok {
			t.Errorf("%v is there at last: %v", c.last, err)
		}
	}
}

// A dead client's truncation may take effect at any time, or never. So the write is repeated from where either one cuts it.
func TestAWriteBesideTwoTruncations(t *testing.T) {
	for _, c := range []struct {
		last []uint32
		ok   bool
	}{{[]uint32{2, 2, 1, 1}, true}, {[]uint32{2, 1, 1, 1}, true}, {[]uint32{2, 2, 2, 1}, false}, {[]uint32{1, 1, 1, 1}, false}} {
		h := &history{seq: 20, ops: []*op{
			{client: "d", off: 1, n: 3, maybe: true, call: 1, ret: 20},
			{client: "a", id: 1, n: 4, call: 2, ret: 9},
			{client: "b", read: true, got: []uint32{1, 1, 1, 1}, n: 4, call: 3, ret: 4},
			{client: "b", off: 2, n: 2, call: 5, ret: 6},
			{client: "c", id: 2, n: 4, call: 7, ret: 8},
			{client: "b", read: true, got: c.last, n: 4, call: 10, ret: 11},
		}}
		if err := h.check(); (err == nil) != c.ok {
			t.Errorf("%v is there at last: %v", c.last, err)
		}
	}
}

// A write for which there was no space at first is tried again after another client has read its bytes and written others.
func TestAWriteThatIsTriedAgain(t *testing.T) {
	for _, refused := range []int{0, 1} {
		h := &history{seq: 10, ops: []*op{
			{client: "a", id: 1, n: 4, refused: refused, call: 1, ret: 8},
			{client: "b", read: true, got: []uint32{1, 1, 1, 1}, n: 4, call: 2, ret: 3},
			{client: "b", id: 2, n: 4, call: 4, ret: 5},
			{client: "b", read: true, got: []uint32{2, 2, 2, 2}, n: 4, call: 6, ret: 7},
			{client: "b", read: true, got: []uint32{1, 1, 1, 1}, n: 4, call: 9, ret: 10},
		}}
		if err := h.check(); (err != nil) != (refused == 0) {
			t.Errorf("refused %d times: %v", refused, err)
		}
	}
}

// A client writes all grains and dies, while another writes them and a third truncates the file. No read finds the dead client's bytes.
func TestADeadWriteThatNoneRead(t *testing.T) {
	zeros, ones := make([]uint32, 4), []uint32{1, 1, 1, 1}
	h := &history{seq: 30, ops: []*op{
		{client: "a", id: 1, n: 4, call: 1, ret: 2},
		{client: "b", n: 4, call: 3, ret: 10},
		{client: "a", read: true, got: ones, n: 4, call: 4, ret: 5},
		{client: "c", id: 2, n: 4, maybe: true, call: 6, ret: 30},
		{client: "c", id: 3, n: 4, call: 7, ret: 8},
		{client: "c", read: true, got: zeros, n: 4, call: 11, ret: 12},
		{client: "b", n: 4, call: 13, ret: 14},
		{client: "a", off: 3, n: 1, call: 15, ret: 16},
		{client: "a", read: true, got: zeros, n: 4, call: 17, ret: 18},
	}}
	if err := h.check(); err != nil {
		t.Error(err)
	}
}

// A truncation may miss a write whose clock nobody has reported, in the stripes behind the new end. No other write comes back with it.
func TestAWriteThatATruncationMisses(t *testing.T) {
	const stripe = stripeSize / grain
	for _, c := range []struct {
		name      string
		forgotten bool
		size      int
		got       uint32
		legal     bool
	}{
		{"it stays", true, stripe, 2, true},
		{"it goes", true, stripe, 0, true},
		{"the write below it comes back", true, stripe, 1, false},
		{"it stays in the stripe with the new end", true, stripe + 1, 2, false},
		{"it stays though its clock is known", false, stripe, 2, false},
	} {
		h := &history{seq: 10, ops: []*op{
			{client: "a", id: 1, off: stripe + 4, n: 1, call: 1, ret: 2, forgotten: c.forgotten},
			{client: "a", id: 2, off: stripe + 4, n: 1, call: 3, ret: 4, forgotten: c.forgotten},
			{client: "b", off: c.size, n: fileGrains - c.size, call: 5, ret: 6},
			{client: "b", read: true, got: []uint32{c.got}, off: stripe + 4, n: 1, call: 7, ret: 8},
		}}
		if err := h.check(); (err == nil) != c.legal {
			t.Errorf("%s: verdict: %v", c.name, err)
		}
	}
}
