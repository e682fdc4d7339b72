package door

import (
	"errors"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/permit"
	"rfs/raftmeta/attr"
)

// The mount sums up the files of one directory, and the client walks the tree. So the memory that grows with a tree is the caller's.

var sumPage = define("sum", (*visit).sum)

type sumArgs struct {
	Cookie   uint64 // of the last entry of the page before; 0: this is the first, which also counts the place itself
	Counters bool   // the counters of quotas may answer for the whole tree
}

type partialSum struct {
	Sum    attr.Quota   // without Dirs and Linked
	Dirs   [][]byte     // names of directories
	Linked []linkedFile // files with several names
	Next   uint64       // 0: this is the last page
}

type linkedFile struct {
	Inode rfs.InodeID
	attr.Quota
}

func (v *visit) sum(args sumArgs) (s partialSum, err error) {
	if args.Cookie == 0 {
		s.Sum = v.fresh(&v.at).Counts()
	}
	if !v.at.IsDir() {
		return s, nil
	}
	if err := v.mayList(&v.at); err != nil {
		return s, err
	}
	if args.Counters {
		if sum, ok, err := v.counted(); ok || err != nil {
			return partialSum{Sum: sum}, err
		}
	}
	entries, last, err := v.files.ReadDir(v.ctx, v.at.Inode, args.Cookie, pageWork, true)
	var room page
	for _, e := range entries {
		switch a := v.fresh(e.Attr); {
		case a.IsDir():
			if !room.fits([]byte(e.Name)) {
				return s, nil
			}
			s.Dirs = append(s.Dirs, []byte(e.Name))
		case a.Nlink > 1:
			f := linkedFile{a.Inode, a.Counts()}
			if !room.fits(f) {
				return s, nil
			}
			s.Linked = append(s.Linked, f)
		default:
			s.Sum = s.Sum.Add(a.Counts())
		}
		s.Next = e.Cookie
	}
	if last {
		s.Next = 0
	}
	return s, err
}

// mayList checks what `ls -l` needs. The kernel checks the two apart, and different entries of an ACL may grant them.
func (v *visit) mayList(dir *attr.Attr) error {
	if err := v.may(dir, permit.Read); err != nil {
		return err
	}
	return v.may(dir, permit.Search)
}

// counted returns what the quota of the place and those below it count. It reports false unless all of them are the caller's, and complete.
func (v *visit) counted() (sum attr.Quota, ok bool, err error) {
	if v.at.Account != v.at.Inode || !v.owns(&v.at) {
		return sum, false, nil
	}
	all, done, err := v.accounts()
	if err != nil {
		return sum, false, err
	}
	defer done()
	tree := slices.DeleteFunc(all.within(v.at.Inode), func(a attr.Account) bool { return attr.IsOwner(a.Dir) })
	if len(tree) == 0 || len(tree) > pageWork {
		return sum, false, nil
	}
	for _, account := range tree {
		dir, err := v.meta.GetattrLazy(v.ctx, account.Dir)
		if err != nil || account.Counting || !v.owns(&dir) {
			return sum, false, unlessHidden(err)
		}
		sum = sum.Add(account.Used)
	}
	return sum, true, nil
}

// unlessHidden returns nil for the error of something that is gone, or closed to the caller.
func unlessHidden(err error) error {
	if errors.Is(err, rfs.ErrAccess) || errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrStale) {
		return nil
	}
	return err
}

// Sum adds up the files at and below the place, on its mount. It calls closed with each directory that the user may not read, and goes on.
func (p *Place) Sum(closed func(path string)) (attr.Quota, error) {
	s := summer{linked: map[rfs.InodeID]bool{}, closed: closed}
	err := s.add(p, sumArgs{Counters: true})
	return s.sum, err
}

type summer struct {
	sum    attr.Quota
	linked map[rfs.InodeID]bool // files with several names that were counted
	closed func(path string)
}

func (s *summer) add(p *Place, args sumArgs) error {
	for {
		part, err := sumPage.ask(p, args)
		if err != nil {
			return s.skip(p.Path, err)
		}
		s.sum = s.sum.Add(part.Sum)
		for _, f := range part.Linked {
			if !s.linked[f.Inode] {
				s.linked[f.Inode], s.sum = true, s.sum.Add(f.Quota)
			}
		}
		for _, name := range part.Dirs {
			if err := s.addDir(p, string(name)); err != nil {
				return err
			}
		}
		if args = (sumArgs{Cookie: part.Next}); part.Next == 0 {
			return nil
		}
	}
}

func (s *summer) addDir(in *Place, name string) error {
	p := &Place{Path: filepath.Join(in.Path, name), Stat: in.Stat, client: in.client}
	var err error
	if p.fd, err = open(in.fd, name, unix.O_DIRECTORY|unix.O_NOFOLLOW); err != nil {
		return s.skip(p.Path, err)
	}
	defer p.Close()
	if !p.shares(p.fd, "") {
		return nil
	}
	return s.add(p, sumArgs{})
}

// skip passes over a directory that is closed, or that was removed or replaced since it was listed.
func (s *summer) skip(path string, err error) error {
	switch {
	case errors.Is(err, unix.EACCES):
		s.sum.Files++
		s.closed(path)
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ESTALE), errors.Is(err, unix.ENOTDIR):
	default:
		return err
	}
	return nil
}
