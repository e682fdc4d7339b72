package filestate

// Opens counts a file's handles. Most have an open of their own at the metadata service. A guest is a reader, and a
// borrower is a writer, that relies on the open of another handle instead.
//
// Invariants:
//   - The service knows handles - guests - borrowers opens, of which writers - borrowers are for writing.
//   - No handle begins to rely on an open whose close has begun.
//   - Readers are interchangeable: whichever closes first counts as a guest, so that the last one ends the open.
type Opens struct {
	handles, writers               int // both include those that are closing
	guests, borrowers              int
	closingReaders, closingWriters int // opens that are about to be closed at the service
}

// Handles returns the number of all handles.
func (o *Opens) Handles() int { return o.handles }

// Writers returns the number of handles for writing.
func (o *Opens) Writers() int { return o.writers }

// Borrowers returns the number of writers without an open of their own.
func (o *Opens) Borrowers() int { return o.borrowers }

// Open counts a handle that the service has opened.
func (o *Opens) Open(write bool) {
	if o.handles++; write {
		o.writers++
	}
}

// AddGuest counts a new guest. It returns false if there is no open that the guest could share.
func (o *Opens) AddGuest() bool {
	if !o.hasHost() {
		return false
	}
	o.handles++
	o.guests++
	return true
}

// RemoveGuest ends a reader without a message to the service. It returns false if the reader has to close an open.
func (o *Opens) RemoveGuest() bool {
	if o.guests == 0 {
		return false
	}
	o.handles--
	o.guests--
	return true
}

// GuestsNeedOpen reports whether there are guests, and all opens are being closed.
func (o *Opens) GuestsNeedOpen() bool { return o.guests > 0 && !o.hasHost() }

func (o *Opens) hasHost() bool {
	return o.handles > o.guests+o.closingReaders+o.borrowers+o.closingWriters
}

// AddBorrower counts a new borrower. It returns false if there is no open for writing to borrow.
func (o *Opens) AddBorrower() bool {
	if o.writers <= o.borrowers+o.closingWriters {
		return false
	}
	o.Open(true)
	o.borrowers++
	return true
}

// RemoveBorrower ends a borrower.
func (o *Opens) RemoveBorrower() {
	o.handles--
	o.writers--
	o.borrowers--
}

// BeginClose records that an open is about to be closed. Its handle counts until EndClose.
func (o *Opens) BeginClose(write bool) {
	if write {
		o.closingWriters++
	} else {
		o.closingReaders++
	}
}

// EndClose ends a handle after BeginClose.
func (o *Opens) EndClose(write bool) {
	if o.handles--; write {
		o.writers--
		o.closingWriters--
	} else {
		o.closingReaders--
	}
}

// Close ends a handle and its open in one step.
func (o *Opens) Close(write bool) {
	o.BeginClose(write)
	o.EndClose(write)
}

// CloseWithName ends the only handle of a new file, whose close goes to the service together with its name.
func (o *Opens) CloseWithName() { o.handles, o.writers = 0, 0 }
