package twin

import (
	"fmt"
	"io/fs"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// A usage is what a quota counts, as docs/quotas.md says.
type usage struct{ bytes, files int }

func generateQuota(g *generator) {
	limit := usage{(2 + g.IntN(6)) * stripe, 10 + g.IntN(20)}
	g.addFor(judge, "limit", limit.bytes, limit.files)
	who := pick(g, []string{"a"}, []string{"a", "b"})
	for range 80 {
		if g.oneIn(3) {
			g.who = pick(g, who...)
		}
		size := pick(g, g.IntN(5000), g.IntN(limit.bytes/2))
		switch f := g.file(); g.IntN(10) {
		case 0, 1:
			g.add("put", g.newFile("."), g.IntN(5000), g.next())
		case 2:
			g.add(pick(g, "put", "append"), f, size, g.next())
		case 3:
			g.add("truncate", f, size)
		case 4:
			g.add("unlink", f)
			g.moved(f, "")
		case 5:
			g.add("mkdir", g.newName(".", "d"), "0777")
		case 6:
			g.add("link", f, g.newFile("."))
		default: // a job replaces its checkpoint
			g.add("put", "next", limit.bytes/3, g.next())
			g.add("rename", "next", "checkpoint", 0)
		}
	}
}

// underQuota lets the twin, which has no limit, take each step first. Its tree then says whether the step fits.
func (r *run) underQuota(steps []Step) error {
	var limit usage
	for i, s := range steps {
		var err error
		if s.Who == judge {
			limit = usage{s.num(0), s.num(1)}
			err = r.setQuota(limit)
		} else {
			err = r.takeUnder(limit, i, s)
		}
		if err != nil {
			return err
		}
	}
	if err := r.compareTrees(); err != nil || limit.files == 0 {
		return err
	}
	return r.compareUsage()
}

// setQuota returns when the mount that made the directory knows the limit. All others start later.
func (r *run) setQuota(limit usage) error {
	dir, err := r.dir(0)
	if err != nil {
		return err
	}
	if err := r.site.command(r.site.bin+"/rfs", "quota", "set", "/"+r.name, "--size", fmt.Sprint(limit.bytes, "B"), "--files", fmt.Sprint(limit.files)); err != nil {
		return err
	}
	return until("the quota holds", func() error {
		var st unix.Statfs_t
		if err := unix.Statfs(dir, &st); err != nil || int(st.Files) == limit.files && st.Ffree < st.Files {
			return err
		}
		return fmt.Errorf("statfs has %d free files of %d", st.Ffree, st.Files)
	})
}

func (r *run) takeUnder(limit usage, i int, s Step) error {
	want, err := r.take(s, true)
	if err != nil {
		return err
	}
	used, err := usageOf(r.twinDir())
	if err != nil {
		return err
	}
	over := limit.bytes > 0 && used.bytes > limit.bytes || limit.files > 0 && used.files > limit.files
	if over {
		want = result{Errno: "EDQUOT"}
	}
	got, err := r.take(s, false)
	if err != nil {
		return err
	}
	mayPass := over && got.Errno == "" && len(r.allMounts()) > 1 // docs/quotas.md: only a client that writes alone stops exactly at the limit
	if got.String() != want.String() && !mayPass {
		return differsAt(s.Call, i, s, "%v, want %v: the step leads to %+v under a limit of %+v", got, want, used, limit)
	}
	if !over {
		return nil
	}
	// The two sides have got differently far. They agree again once the file is empty and gone.
	for _, undo := range []Step{{s.Who, "truncate", []string{s.Args[0], "0"}}, {s.Who, "unlink", s.Args[:1]}, {s.Who, "rmdir", s.Args[:1]}} {
		for _, twin := range []bool{true, false} {
			if _, err := r.take(undo, twin); err != nil {
				return err
			}
		}
	}
	return nil
}

func usageOf(dir string) (u usage, err error) {
	counted := map[uint64]bool{}
	err = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err == nil {
			err = unix.Lstat(path, &st)
		}
		if err != nil || counted[st.Ino] {
			return err
		}
		counted[st.Ino] = true
		if u.files++; d.Type().IsRegular() {
			u.bytes += int(st.Size)
		}
		return nil
	})
	return u, err
}

// compareUsage checks the counters of the quota, which statfs shows in whole blocks.
func (r *run) compareUsage() error {
	want, err := usageOf(r.twinDir())
	if err != nil {
		return err
	}
	dir, err := r.dir(newMount)
	if err != nil {
		return err
	}
	return until("the quota has counted all", func() error {
		var st unix.Statfs_t
		if err := unix.Statfs(dir, &st); err != nil {
			return err
		}
		got := usage{int(st.Blocks-st.Bfree) * int(st.Frsize), int(st.Files - st.Ffree)}
		if got.files != want.files || max(got.bytes-want.bytes, want.bytes-got.bytes) >= int(st.Frsize) {
			return differs("usage", "it counts %+v, and the twin has %+v", got, want)
		}
		return nil
	})
}
