package attr

import "time"

// OpCount holds a client's totals for one user and one kind of operation.
type OpCount struct {
	UID   uint32        `json:"uid"`
	Op    string        `json:"op"` // as the mount names it: read, write, lookup, ...
	Calls uint64        `json:"calls"`
	Bytes uint64        `json:"bytes"`
	Time  time.Duration `json:"time_ns"` // total over all calls
	// Way is the name of the calls' Way, or empty for FUSE. A JobLoad has the sum of all ways.
	Way string `json:"-"`
	// For is the job for which a gateway has made the calls, if any.
	For string `json:"-"`
}

// A Flow compares the bytes that programs read and wrote in a set of files with the bytes that clients transferred to
// serve them.
type Flow struct {
	Reads   int64 `json:"reads"`         // calls that reached a client; the kernel's page cache answers others
	Read    int64 `json:"read_bytes"`    // by these calls
	Fetched int64 `json:"fetched_bytes"` // from targets
	Writes  int64 `json:"writes"`
	Written int64 `json:"written_bytes"`
	Stored  int64 `json:"stored_bytes"` // on targets, in whole blocks and without parity
}

// A Way counts the bytes that all clients have read and written through one access path since the leader was elected.
type Way struct {
	Name    string `json:"name"` // fuse, ring, s3, or copy for `rfs put` and `rfs get`
	Read    uint64 `json:"read"`
	Written uint64 `json:"written"`
}

// JobLoad holds the totals of all clients of a job, for one user and one kind of operation, since the leader was
// elected.
type JobLoad struct {
	Job string `json:"job"` // empty for mounts that belong to no job
	OpCount
	// The rates are averages over the last five seconds or so.
	CallRate float64 `json:"calls_per_second"`
	ByteRate float64 `json:"bytes_per_second"`
	Load     float64 `json:"load"`    // average number of calls in flight
	Clients  int     `json:"clients"` // live sessions of the job
}

// PeriodTime is the length of a Period.
const PeriodTime = 10 * time.Second

// A Period holds the activity of all mounts during one PeriodTime. A client's report that covers several periods is
// spread over them.
type Period struct {
	End     time.Time `json:"end"`
	Calls   float64   `json:"calls"`
	Read    float64   `json:"read"` // bytes
	Written float64   `json:"written"`
	Seconds float64   `json:"seconds"` // total duration of the calls
}
