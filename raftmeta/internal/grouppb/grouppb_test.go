package grouppb

import (
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// The log carries a Command as bytes, so the leader does not compare its fields with the cluster's version. A replica
// of release 0.4 would ignore a new field, and reach another state than its peers.
func TestCommandsKeepTheirReleasedFields(t *testing.T) {
	for name, want := range map[protoreflect.Name]int{
		"Command": 19, "Group": 6, "Drain": 2, "Report": 19, "Self": 6, "Followed": 10, "OwnerLimits": 2,
		"RateLimits": 1, "Loans": 3, "Loan": 8, "Stamp": 4, "Delivery": 3, "Intent": 8, "Make": 6, "Undelete": 4,
		"Notice": 3, "Inherited": 16, "InheritedRule": 4, "InheritedStream": 4, "Inheritance": 2, "Finish": 2,
		"Adoption": 3, "KeepPacks": 3, "PoolRemoval": 3,
	} {
		message := new(Command).ProtoReflect().Descriptor().ParentFile().Messages().ByName(name)
		if got := message.Fields().Len(); got != want {
			t.Errorf("%s has %d fields, want %d: set a new one only from a new cluster version on, and count it here",
				name, got, want)
		}
	}
}
