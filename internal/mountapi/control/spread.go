package control

import (
	"os"
	"path/filepath"
	"runtime"
)

// SpreadArgs announces the calling thread's mkdir of Name in the subject. An empty Name withdraws the announcement.
type SpreadArgs struct{ Name []byte }

// MakeSpread makes a spread directory in the handle's path, as mkdir(1) makes a plain one.
func (h *Handle) MakeSpread(name string) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if _, err := SpreadRequest.ask(h, SpreadArgs{[]byte(name)}); err != nil {
		return err
	}
	defer SpreadRequest.ask(h, SpreadArgs{}) //nolint:errcheck // the mount also forgets it by itself
	return os.Mkdir(h.Path+string(filepath.Separator)+name, 0o777)
}
