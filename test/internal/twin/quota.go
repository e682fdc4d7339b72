package twin

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// A usage is what a quota counts, as docs/user/quotas.md says.
type usage struct{ bytes, files int }

// A quota is the limit of the run's directory, of the ordinary user, or of that user's group.
type quota struct {
	of string // dir, user or group
	usage
}

func generateQuota(g *generator) {
	limit := quota{pick(g, "dir", "user", "group"), usage{(2 + g.IntN(6)) * stripe, 10 + g.IntN(20)}}
	g.addFor(judge, "limit", limit.of, limit.bytes, limit.files)
	who := pick(g, []string{"a", "A", "A"}, []string{"a", "A", "A", "b", "B", "B"})
	for range 80 {
		if g.oneIn(3) {
			g.who = pick(g, who...)
		}
		size := pick(g, g.IntN(5000), g.IntN(limit.bytes/2))
		switch f := g.file(); g.IntN(13) {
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
		case 7:
			g.addFor(strings.ToLower(g.who), "chown", f, pick(g, -1, 0, userID, userID), pick(g, 0, userID, userID, otherGroup))
		case 8:
			g.add("reserve", f, 1+size)
		case 9: // a job writes its small results again and again
			for i := range 6 {
				g.add("put", fmt.Sprint("result", i%3), g.IntN(5000), g.next())
			}
		default: // a job replaces its checkpoint
			g.add("put", "next", limit.bytes/3, g.next())
			g.add("rename", "next", "checkpoint", 0)
		}
	}
}

// underQuota lets the twin, which has no limit, take each step first. Its tree then says whether the step fits.
func (r *run) underQuota(steps []Step) (err error) {
	var limit quota
	closing := map[int]bool{} // mounts that may not have reported a close yet
	for i, s := range steps {
		if s.Who == judge {
			limit = quota{s.Args[0], usage{s.num(1), s.num(2)}}
			defer func(q quota) { err = errors.Join(err, r.removeQuota(q)) }(limit)
			err = r.setQuota(limit)
		} else {
			closing[mountOf(s.Who)] = true
			err = r.takeUnder(limit, i, s)
		}
		if err == nil && len(closing) > 1 && limit.files > 0 && (s.Call == "unlink" || s.Call == "rename") {
			clear(closing)
			err = r.awaitFreed(limit)
		}
		if err != nil {
			return err
		}
	}
	if err := r.compareTrees(); err != nil || limit.files == 0 {
		return err
	}
	return r.compareUsage(limit)
}

// awaitFreed waits until removed files no longer count towards the quota. A removed file counts until every mount has
// reported closing it (docs/user/quotas.md).
func (r *run) awaitFreed(q quota) error {
	want, err := r.usageOf(q)
	if err != nil {
		return err
	}
	return until("removed files count no more", func() error {
		got, err := r.counted(q)
		if err == nil && (got.bytes > want.bytes || got.files > want.files) {
			return differs("usage", "it counts %+v, and the twin has %+v", got, want)
		}
		return err
	})
}

// quotaCommand runs rfs quota for q.
func (r *run) quotaCommand(verb string, q quota, flags ...string) (string, error) {
	account := "/" + r.name
	if q.of != "dir" {
		account = fmt.Sprint("--", q.of, "=", r.ids.of(userID))
	}
	return r.site.output(r.site.bin+"/rfs", append([]string{"quota", verb, account}, flags...)...)
}

// removeQuota removes q, so that a user's or group's limit does not affect the mounts of later runs.
func (r *run) removeQuota(q quota) error {
	_, err := r.quotaCommand("remove", q)
	return err
}

// counted returns the counters of a quota, or an error while old files are still being counted.
func (r *run) counted(q quota) (usage, error) {
	out, err := r.quotaCommand("ls", q, "--json")
	if err != nil {
		return usage{}, err
	}
	var lines []struct {
		Used     struct{ Bytes, Files int }
		Counting bool
	}
	if err := json.Unmarshal([]byte(out), &lines); err != nil || len(lines) != 1 || lines[0].Counting {
		return usage{}, errors.Join(err, fmt.Errorf("rfs quota ls says %s", out))
	}
	return usage{lines[0].Used.Bytes, lines[0].Used.Files}, nil
}

// setQuota sets the limit, and waits until the mount that created the run's directory knows it. The other mounts have
// not started yet.
func (r *run) setQuota(limit quota) error {
	if _, err := r.quotaCommand("set", limit, "--size", fmt.Sprint(limit.bytes, "B"), "--files", fmt.Sprint(limit.files)); err != nil {
		return err
	}
	// A mount may learn of a user's or group's limit 10 s late (docs/user/quotas.md), and there is no way to tell when
	// it has. So restart the mounts.
	if limit.of != "dir" {
		r.killPrograms()
		r.unmountAll()
		return until("old files are counted", func() error { _, err := r.counted(limit); return err })
	}
	dir, err := r.dir(0)
	if err != nil {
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

func (r *run) takeUnder(limit quota, i int, s Step) error {
	want, err := r.take(s, true)
	if err != nil {
		return err
	}
	used, err := r.usageOf(limit)
	if err != nil {
		return err
	}
	tooMany := limit.files > 0 && used.files > limit.files
	over := tooMany || limit.bytes > 0 && used.bytes > limit.bytes
	if over {
		want = result{Errno: "EDQUOT"}
	}
	got, err := r.take(s, false)
	if err != nil {
		return err
	}
	mayPass := over && !tooMany && got.Errno == "" && len(r.allMounts()) > 1 // docs/user/quotas.md: only a client that writes alone stops exactly at a limit of bytes
	if got.String() != want.String() && !mayPass {
		return differsAt(s.Call, i, s, "%v, want %v: the step leads to %+v under a limit of %+v", got, want, used, limit)
	}
	if !over {
		return nil
	}
	r.used[limit.of+"_quota_met_by_"+s.Call]++
	// The step has got further on the twin than on the mount. To make them agree again, empty the file, give it to
	// root, and remove it.
	root, name := strings.ToLower(s.Who), s.Args[0]
	for _, undo := range []Step{{root, "truncate", []string{name, "0"}}, {root, "chown", []string{name, "0", "0"}}, {root, "unlink", s.Args[:1]}, {root, "rmdir", s.Args[:1]}} {
		for _, twin := range []bool{true, false} {
			if _, err := r.take(undo, twin); err != nil {
				return err
			}
		}
	}
	return nil
}

// usageOf returns the bytes and files on the twin that count towards q.
func (r *run) usageOf(q quota) (u usage, err error) {
	counted, id := map[uint64]bool{}, uint32(r.ids.of(userID))
	err = filepath.WalkDir(r.twinDir(), func(path string, d fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err == nil {
			err = unix.Lstat(path, &st)
		}
		if err != nil || counted[st.Ino] || q.of == "user" && st.Uid != id || q.of == "group" && st.Gid != id {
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

// compareUsage compares the quota's counters with the twin. For a directory quota it also checks statfs, which reports
// whole blocks.
func (r *run) compareUsage(q quota) error {
	want, err := r.usageOf(q)
	if err != nil {
		return err
	}
	dir, err := r.dir(newMount)
	if err != nil {
		return err
	}
	return until("the quota has counted all", func() error {
		var st unix.Statfs_t
		got, err := r.counted(q)
		if err := errors.Join(err, unix.Statfs(dir, &st)); err != nil {
			return err
		}
		if got != want {
			return differs("usage", "it counts %+v, and the twin has %+v", got, want)
		}
		got = usage{int(st.Blocks-st.Bfree) * int(st.Frsize), int(st.Files - st.Ffree)}
		if q.of == "dir" && (got.files != want.files || max(got.bytes-want.bytes, want.bytes-got.bytes) >= int(st.Frsize)) {
			return differs("usage", "statfs shows %+v, and the twin has %+v", got, want)
		}
		return nil
	})
}
