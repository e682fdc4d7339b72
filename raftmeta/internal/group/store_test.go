package group

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// The files of a replica's store have the format that release 0.1 gives them, and a store of a later release is
// refused.
func TestStoreOfALaterRelease(t *testing.T) {
	const released = 24
	if storeFormat != released {
		t.Errorf("Pebble's format is %d: the first release cannot open a store above %d", storeFormat, released)
	}
	o := &pebble.Options{FS: vfs.NewMem(), FormatMajorVersion: storeFormat, Logger: filteredLog{slog.New(slog.DiscardHandler)}}
	db := metatest.Must[*pebble.DB](t)(pebble.Open("store", o))
	defer db.Close()
	metatest.OK(t, checkFormat(db, "store"))
	for _, tt := range []struct {
		version string
		refused bool
	}{{"1", false}, {"2", true}, {"?", true}} {
		metatest.OK(t, db.Set([]byte{lVersion}, []byte(tt.version), nil))
		if _, _, err := readIdentity(db, "store"); errors.Is(err, attr.ErrTooOld) != tt.refused {
			t.Errorf("version %s: %v", tt.version, err)
		}
	}
}
