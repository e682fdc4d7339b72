// Package tenure holds one rule: a target that returns proves that it is the same, and current.
//
// A target's id says nothing about that, because a copy has it too. So the metadata service remembers how far each
// target has come, as a Mark, and each report of a target carries a Proof. A tenure is the time for which one process
// serves a target:
//
//	target                                                 Judge, in the metadata leader
//	claim, with the Record of its last tenure      -->     does another daemon have this target, node or address?
//	                                               <--     refused, or: the next number, and how current the target is
//	registers, as clean only if it is Current
//	stores the new number in its directory
//	heartbeat, with the number and a step          -->     stores a new number in Raft before it answers
//	serves; takes a step when its store changes    -->     a step that the target does not know of ends the tenure
//
// A copy of a directory thus has an earlier number, and a machine that was put back to a snapshot has an earlier step.
// The number also rises now and then while the store changes, which reveals copies of a running target.
// Records and verdicts also carry a Position, which reveals a metadata service that was put back.
// docs/internals/identity.md lists the cases and the limits.
//
// The package has no clock, no network and no goroutine. Proofs, verdicts and records are JSON.
package tenure

import (
	"encoding/binary"
	"encoding/json"
	"errors"

	"rfs"
)

// FileName is the file of a target's directory that has its Record.
const FileName = "tenure"

// ErrRefused is wrapped around a Verdict's Refusal.
var ErrRefused = errors.New("the metadata service refuses it")

// A Mark says how far a target has come. The zero Mark means that this is not known.
type Mark struct{ Number, Step uint64 }

// MarkSize is the length of an encoded Mark.
const MarkSize = 16

// Append encodes the mark, such that a later one sorts higher.
func (m Mark) Append(b []byte) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, m.Number), m.Step)
}

// MarkFrom decodes a mark.
func MarkFrom(b [MarkSize]byte) Mark {
	return Mark{binary.BigEndian.Uint64(b[:]), binary.BigEndian.Uint64(b[8:])}
}

// A Record is what a target knows of its present or last tenure. It is zero if the target knows of none.
type Record struct {
	Number uint64 `json:"number,omitzero"`
	// Acked is the last step that the service has acknowledged, and Sent the last one that it may have heard.
	Acked uint64 `json:"acked,omitzero"`
	Sent  uint64 `json:"sent,omitzero"`
	// Exact says that the target has taken no later step. A target does not store each step, so after a crash it knows
	// only the number.
	Exact bool `json:"exact,omitzero"`
	// Void says that the service has ended the tenure.
	Void bool `json:"void,omitzero"`
	// Heard is the position in the service's last verdict.
	Heard Position `json:"heard,omitzero"`
}

// Step takes a step, unless the last one is still unacknowledged. at is a fine reading of any clock. It orders nothing,
// but makes the steps differ that a process takes before and after it is put back to a snapshot.
func (r *Record) Step(at uint64) (taken bool) {
	if taken = r.Sent == r.Acked; taken {
		r.Sent = max(r.Sent+1, at)
	}
	return taken
}

// reached reports whether the target has passed through a mark. A mark between Acked and Sent is of another history.
func (r Record) reached(m Mark) bool {
	return r.Number == m.Number && (m.Step <= r.Acked || m.Step == r.Sent)
}

// before reports whether the target has certainly not reached a mark.
func (r Record) before(m Mark) bool {
	return r.Number != 0 && (r.Number < m.Number || r.Number == m.Number && r.Exact && !r.reached(m))
}

// A Place is where a target is served. Its address also names the boot of the machine.
type Place struct {
	Node rfs.NodeID `json:"node"`
	Addr rfs.Addr   `json:"addr"`
	Name string     `json:"name"`
}

// resembles reports whether two places are the same, but for a reboot.
func (p Place) resembles(q Place) bool {
	return p.Node == q.Node && p.Name == q.Name && p.Addr.Address == q.Addr.Address
}

// A Proof is a part of each report of a target.
type Proof struct {
	Place
	Record
	Claim bool `json:"claim,omitzero"` // the target asks for a new tenure
}

// A Standing says how a target compares with the service's mark.
type Standing uint8

const (
	Current  Standing = iota // it has reached the mark
	Unproven                 // it cannot show that, as after a crash
	Old                      // it has not reached the mark, and may lack even synced writes
)

// A Verdict answers a Proof. The zero Verdict has no objection, like a service of release 0.4 or earlier.
type Verdict struct {
	// Standing ends a tenure unless it is Current. The target then claims a new one.
	Standing Standing `json:"standing,omitzero"`
	// A claim gets either a refusal with its remedy, or the number of the target's last tenure.
	Refusal string `json:"refusal,omitzero"`
	Last    uint64 `json:"last,omitzero"`

	At Position `json:"at,omitzero"`
}

// Verdicts answer a heartbeat. Zero ones may be left out.
type Verdicts map[rfs.TargetID]Verdict

// Encode encodes a message.
func Encode[T Record | Proof | Verdicts](v T) string {
	b, _ := json.Marshal(v) // these types cannot fail
	return string(b)
}

// Decode decodes a message. An empty one is the zero value.
func Decode[T Record | Proof | Verdicts](s string) (v T, err error) {
	if s != "" {
		err = json.Unmarshal([]byte(s), &v)
	}
	return v, err
}
