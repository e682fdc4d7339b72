package grant

// A Transit tracks a grant that is on its way between the service and a session. The session has one for each object,
// and guards it with that object's lock. While the grant is under way, the session does not ask for it again. A recall
// waits for it, because the recall may have overtaken the grant.
type Transit struct {
	arrived chan struct{}
	crossed bool
}

// Begin notes that the session asks for the grant, or sends it back.
func (t *Transit) Begin() { t.arrived = make(chan struct{}) }

// UnderWay reports whether the transit has begun and not ended.
func (t *Transit) UnderWay() bool { return t.arrived != nil }

// Arrived returns a channel that End closes. The transit must be under way.
func (t *Transit) Arrived() <-chan struct{} { return t.arrived }

// Cross notes that the session gives the object back. If a request for the grant is also in flight, the service may
// receive the two messages in either order.
func (t *Transit) Cross() { t.crossed = t.UnderWay() }

// End ends the transit, if one is under way. It returns false after Cross, in which case the session must not use the
// grant.
func (t *Transit) End() (valid bool) {
	if t.UnderWay() {
		close(t.arrived)
	}
	valid = !t.crossed
	*t = Transit{}
	return valid
}
