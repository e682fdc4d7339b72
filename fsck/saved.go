package fsck

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"rfs"
	"rfs/internal/base/textfile"
	"rfs/internal/vfs"
	"rfs/raftmeta/attr"
)

// A check with a state file saves its progress after each batch of inodes. When it resumes, it checks all names
// again, which is the quicker stage, and then continues with the data where it stopped.

// savedPart is the number of inodes in a batch if there is a state file. A batch takes a few minutes.
const savedPart = 1 << 22

// savedVersion is the format version of the state file, and savedInGroup that of one with Group and Earlier. A check
// refuses to resume from any other version.
const savedVersion, savedInGroup = 1, 2

// maxSaved limits the size of the state file. It is enough for maxFindings with long paths.
const maxSaved = 256 << 20

// saved is the JSON content of the state file.
type saved struct {
	Version int         `json:"version"`
	Cluster rfs.UUID    `json:"cluster"`
	Repair  bool        `json:"repair"`
	Next    rfs.InodeID `json:"next"` // the data of all inodes below it is checked
	Stripes int64       `json:"stripes"`
	// Findings holds only the findings about data. More and Unchecked are as in Result.
	Findings  []*Finding     `json:"findings"`
	More      int            `json:"more"`
	Unchecked []Unchecked    `json:"unchecked"`
	Remains   []savedRemains `json:"remains"`
	// Group is the Raft group that all of the above is about, and Earlier the result for those before it.
	Group   uint32  `json:"group,omitempty"`
	Earlier *Result `json:"earlier,omitempty"`
}

// savedRemains is the saved form of a remains.
type savedRemains struct {
	Inode  rfs.InodeID `json:"inode"`
	Layout rfs.Layout  `json:"layout"`
	Size   int64       `json:"size"`
}

// ofData reports whether damage of this kind is found in data, not in names.
func (k Kind) ofData() bool {
	return slices.Contains([]Kind{WrongSize, Orphan, Degraded, Lost, NoData, Quarantined}, k)
}

// load reads the state file, if there is one.
func load(cfg *Config, cluster rfs.UUID) (s saved, _ error) {
	if cfg.State == "" {
		return s, nil
	}
	b, err := textfile.Read(cfg.State, maxSaved)
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	const anew = "remove the file to begin anew"
	switch {
	case err != nil:
		return s, fmt.Errorf("state of an earlier check in %s: %w: %s", cfg.State, err, anew)
	case s.Version != savedVersion && s.Version != savedInGroup:
		return s, fmt.Errorf("state of an earlier check in %s: another release of rfs wrote it: %s: %w", cfg.State, anew, rfs.ErrUnsupported)
	case s.Cluster != cluster:
		return s, fmt.Errorf("state of an earlier check in %s: it is of cluster %v, not of %v: %s: %w", cfg.State, s.Cluster, cluster, anew, rfs.ErrInvalid)
	case s.Repair && !cfg.Repair:
		return s, fmt.Errorf("state of an earlier check in %s: it was begun with --repair: use that again, or %s: %w", cfg.State, anew, rfs.ErrInvalid)
	case !s.Repair && cfg.Repair:
		return s, fmt.Errorf("state of an earlier check in %s: it was begun without --repair: leave that out, or %s: %w", cfg.State, anew, rfs.ErrInvalid)
	}
	return s, nil
}

// resume restores the interrupted check's findings about data, except those for files that have since been removed.
// An orphan may have got an owner, if a newer backup was restored.
func (c *checker) resume() {
	s := &c.before
	c.stripes.Store(s.Stripes)
	c.report.more += s.More
	for _, f := range s.Findings {
		holds := attr.IsSnapshot(f.Inode) || c.names.find(f.Inode) != nil
		if f.Kind == Orphan {
			holds = c.isDeleted(f.Inode)
		}
		if holds {
			c.report.add(f)
		}
	}
	for _, u := range s.Unchecked {
		c.unchecked[u.Target] = u.Reason
	}
	for _, r := range s.Remains {
		if x := c.names.missing[r.Inode]; x != nil {
			x.layout, x.size = r.Layout, r.Size
		}
	}
}

// save notes that the data of all inodes below next is checked.
func (c *checker) save(next rfs.InodeID) error {
	if c.cfg.State == "" {
		return nil
	}
	s := saved{Version: savedVersion, Cluster: c.newest().ClusterID, Repair: c.cfg.Repair, Next: next, Stripes: c.stripes.Load(), More: c.report.more}
	if c.number != 0 {
		s.Version, s.Group, s.Earlier = savedInGroup, c.number, c.earlier
	}
	for _, f := range c.report.all {
		if f.Kind.ofData() {
			s.Findings = append(s.Findings, f)
		}
	}
	for id, why := range c.unchecked {
		s.Unchecked = append(s.Unchecked, Unchecked{id, why})
	}
	if c.names != nil {
		for ino, r := range c.names.missing {
			if r.size > 0 {
				s.Remains = append(s.Remains, savedRemains{ino, r.layout, r.size})
			}
		}
	}
	b, err := json.Marshal(&s)
	if err == nil {
		err = vfs.WriteFile(vfs.OS, filepath.Dir(c.cfg.State), filepath.Base(c.cfg.State), b)
	}
	if err != nil {
		return fmt.Errorf("save the state of the check in %s: %w", c.cfg.State, err)
	}
	return nil
}

func finish(cfg *Config) error {
	if cfg.State == "" {
		return nil
	}
	if err := os.Remove(cfg.State); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
