package attr

import "time"

// OpCount is what a client did for a user by one operation.
type OpCount struct {
	UID   uint32        `json:"uid"`
	Op    string        `json:"op"` // as the mount names it: read, write, lookup, ...
	Calls uint64        `json:"calls"`
	Bytes uint64        `json:"bytes"`
	Time  time.Duration `json:"time_ns"` // of all calls
	// Way is the name of the calls' Way, or empty for FUSE. A JobLoad has the sum of all ways.
	Way string `json:"-"`
	// For is the job for which a gateway has made the calls, if any.
	For string `json:"-"`
}

// A Flow compares the bytes that programs used in some files with those that clients moved for them.
type Flow struct {
	Reads   int64 `json:"reads"`         // calls that reached a client; the kernel's page cache answers others
	Read    int64 `json:"read_bytes"`    // by these calls
	Fetched int64 `json:"fetched_bytes"` // from targets
	Writes  int64 `json:"writes"`
	Written int64 `json:"written_bytes"`
	Stored  int64 `json:"stored_bytes"` // on targets, in whole blocks and without parity
}

// A Way has the bytes that all clients have read and written in one way, since the leader leads.
type Way struct {
	Name    string `json:"name"` // fuse, ring, s3, or copy for `rfs put` and `rfs get`
	Read    uint64 `json:"read"`
	Written uint64 `json:"written"`
}

// JobLoad is what all clients of a job did for a user by one operation, since the leader leads.
type JobLoad struct {
	Job string `json:"job"` // empty: of mounts that are for no job
	OpCount
	// The rates are averages over the last five seconds or so.
	CallRate float64 `json:"calls_per_second"`
	ByteRate float64 `json:"bytes_per_second"`
	Load     float64 `json:"load"`    // calls under way
	Clients  int     `json:"clients"` // sessions of the job that live
}

// PeriodTime is the length of a Period.
const PeriodTime = 10 * time.Second

// A Period is what the programs of all mounts did in PeriodTime. A client's report may cover several, which then share
// it.
type Period struct {
	End     time.Time `json:"end"`
	Calls   float64   `json:"calls"`
	Read    float64   `json:"read"` // bytes
	Written float64   `json:"written"`
	Seconds float64   `json:"seconds"` // of all calls
}
