package resume_test

import (
	"strings"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/handover"
	"rfs/raftmeta/session"
)

// succeed cuts the client off for good, as a kill would, and returns the handle of its successor.
func (s *scene) succeed(f *resume.File) *resume.File {
	s.Helper()
	end, stored := s.here.Stored(f.Inode())
	if !stored {
		s.Fatalf("%v is not stored", f.Inode())
	}
	flags, _ := f.Describe()
	dead := map[rfs.SessionID]uint64{s.here.Session(): s.first.Meta().(*session.Client).Nonce()}
	s.here.Stop()
	defer close(s.cable.cut(all).over)
	_, _, next := s.client()
	x := &handover.Client{Opens: []handover.Open{{Inode: f.Inode(), Flags: uint32(flags), End: end}}}
	files := next.Restore(x)
	s.ok(next.Succeed(s.ctx, x, dead, func() {}))
	return files[0]
}

// The service recovers a dead writer's size from the targets, which know nothing of a hole at the end.
func TestAnEndInAHoleOutlastsItsWriter(t *testing.T) {
	const far = 400_000
	changes := map[string]func(*scene, *resume.File) (size int){
		"truncated": func(s *scene, f *resume.File) int {
			s.ok(f.Truncate(s.ctx, 92))
			return 92
		},
		"punched": func(s *scene, f *resume.File) int {
			s.ok(f.Allocate(s.ctx, client.AllocatePunch, 100, far))
			return far + 4
		},
	}
	ends := map[string]func(*scene, *resume.File) *resume.File{
		"killed": (*scene).succeed,
		"cut off": func(s *scene, f *resume.File) *resume.File {
			h, id := s.cable.cut(all), s.here.Session()
			s.expire()
			close(h.over)
			s.renewed(id)
			return f
		},
	}
	for how, change := range changes {
		for why, end := range ends {
			t.Run(how+" and "+why, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newScene(t)
					f := s.create("f", "head")
					s.write(f, "tail", far)
					size := change(s, f)
					s.has(end(s, f), "head"+strings.Repeat("\x00", size-4))
				})
			})
		}
	}
}
