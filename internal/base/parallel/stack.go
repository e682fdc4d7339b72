package parallel

// GrowStack gives a new goroutine a stack of 16 KiB, which is enough for a call through the transport. Without it the
// runtime doubles the stack two or three times on the way, and each time adjusts all frames so far. That costs as much
// as the call itself.
//
//go:noinline
func GrowStack() {
	if never {
		var frame [12 << 10]byte
		keep(frame[:])
	}
}

var never bool // the function's prologue makes room for the frame, which then need not be cleared

//go:noinline
func keep([]byte) {}
