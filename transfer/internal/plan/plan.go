// Package plan is the planner behind put, get, staging, clone, restore and sync. It decides what happens to each name
// of a tree, and makes the changes. Only the content of regular files is left to the copier of package transfer, which
// writes it to a temporary part file.
//
//	Add      walks a source and its destination side by side, and changes nothing          walk.go, protect.go
//	Copy     removes what is in the way, and makes the directories                         run.go
//	         the command's Carrier writes part files, and calls Publish for each
//	         makes symbolic links and special files, and then hard links                   name.go
//	Finish   removes what the source lacks, and gives directories their attributes         run.go, attrs.go
//
// These rules hold for every command. All differences between the commands are in Options.
//
//   - A name keeps its old file until the new one is complete.
//   - A name that fails or is skipped is reported, its copy is left alone, and the others go on.
//   - A name is removed only if the source really lacks it, and does not merely hide it (protect.go).
//   - No symbolic link below a root is followed, on either side.
//   - A copy that loses its ACL gives nobody more rights than the ACL did.
package plan

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"sync"

	"rfs/internal/base/parallel"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// The actions of a step.
const Create, Replace, Attributes, Remove = "create", "replace", "attributes", "remove"

// Options adapt the plan to a command. Their functions may be called from any goroutine, and all but Report may be
// nil.
type Options struct {
	Keep
	// Compare returns the action for a name that has the same type on both sides. By default a regular file is always
	// handed to the Carrier, which can best tell whether it is up to date, and any other name is replaced if its
	// content differs.
	Compare func(context.Context, *Step) (action string, err error)
	// Displaces reports whether a name may replace one of another type. Replacing a non-empty directory requires
	// Removes instead. By default a directory replaces only a symbolic link, and nothing replaces a directory.
	Displaces func(want, have *access.Facts) bool
	// Removes deletes the names that the source lacks. That happens before the copying, or after it if RemovesLast is
	// set.
	Removes, RemovesLast bool
	// MayEmpty is asked before names are removed from a directory, unless the source is a snapshot of that same
	// directory.
	MayEmpty func(dir string) (bool, error)
	// TrustsSnapshots allows removing directories that a snapshot lacks, even if the snapshot's live directory is
	// unknown: see protect.go.
	TrustsSnapshots bool
	// SplitsLinks makes a file of its own of a hard link that fails with EXDEV.
	SplitsLinks bool
	// LeavesDirs keeps the attributes of the directories that the destination has already.
	LeavesDirs bool
	// OpensDirs gives a new directory its attributes at once. Otherwise only its owner can use it until it is sealed.
	OpensDirs bool
	// Durable flushes each directory when it is sealed.
	Durable bool
	// Lazy lists new directories only while Copy runs, so that their files are never all in memory.
	Lazy   bool
	DryRun bool
	// Jobs is how many names are looked at or changed at once.
	Jobs int
	// MaxPath limits the length of a path below a root, in bytes. 0 means no limit.
	MaxPath int
	// Guarded is for a two-way sync, which would mistake any half-finished state for a user's change. A new name then
	// appears only with its final attributes, and a name is replaced or removed only if it has not changed since the
	// plan saw it. For an existing name, only the permissions are updated.
	Guarded bool
	// PartName returns a new name for the unfinished copy of a step. The default is a random .rfs-part-XXXX.
	PartName func(*Step) string

	// Report is called for each step that is done or has failed.
	Report func(*Step)
	// Skipped is called for each skipped name. why completes the sentence "it is ...".
	Skipped func(path, why string)
	// Scanned is called for each name of a source that the walk looks at.
	Scanned func()
}

// A Plan holds the steps of one command. It must be closed.
type Plan struct {
	Options
	// Steps lists each directory before its entries, or after them if it is removed. A Lazy plan drops the files that
	// are done.
	Steps []*Step
	// Kept lists the names that stay although the source lacks them. A directory counts as one.
	Kept []*Step
	// Around is the directory that holds all roots, if these have several destinations. See Root.Within.
	Around access.Volume

	spare    parallel.Spare
	dirs     map[access.Location]*Dir
	linked   map[identity]*Step // the first name of each hard-linked file
	unlisted []*Step            // the new directories of a Lazy plan
	unlocked sync.Map           // maps the step of an unlocked directory to its original mode
	defaults sync.Map           // maps the step of a directory to whether its source has a default ACL
	dropped  sync.Map           // the attributes already reported to Dropped
}

// New returns a plan without steps.
func New(o Options) *Plan {
	p := &Plan{Options: o, dirs: map[access.Location]*Dir{}, linked: map[identity]*Step{}}
	p.spare = make(parallel.Spare, max(o.Jobs-1, 0))
	return p
}

// A Root is a source that the user has named, together with its destination.
type Root struct {
	From, To       *Dir
	Source, Target string // names in From and To, or "."
	View           View
	// Way, if set, restricts the copy to this one path below the root. Missing directories along it are created.
	Way []string
	// Within is the name of To in Plan.Around, or empty if it is that directory itself.
	Within string

	hidden map[string]bool // directories that the source's snapshot does not cover; nil outside snapshots
	blind  bool            // the live directory of that snapshot is unknown
}

// A View returns a step for each name that a directory has on either side, sorted by name. It may omit names that
// need no change.
type View func(ctx context.Context, dir *Step) ([]*Step, error)

// A Step is one name of a source or of a destination.
type Step struct {
	// A View sets these fields.
	Name       string
	Want, Have access.Facts // the source's and the destination's file; zero if missing
	Err        error        // why the name has failed
	Passive    bool         // the directory is entered, but neither made nor given attributes
	Stays      bool         // the directory has names that are not removed
	Data       any          // belongs to the command

	*Root
	Parent *Step
	Path   string // relative to the root, whose own Path is "."
	Action string // empty if there is nothing to do
	First  *Step  // an earlier name of the same file
	Old    *Step  // the removal of a name of another type that is in the way
	Link   string // the target of a symbolic link, once it is read
	Gone   bool   // the name to remove is no longer there
	Passed bool   // the name is skipped

	depth    int
	below    []*Step // the children, until they are added to Plan.Steps
	inTheWay bool    // this step or an ancestor is the Old of another step
	covered  bool    // the root is blind, and this directory may be a mount point
	shielded bool    // nothing is removed at or below it
}

// Src returns the path of the name in From.
func (s *Step) Src() string { return path.Join(s.Source, s.Path) }

// Dst returns the path of the name in To.
func (s *Step) Dst() string { return path.Join(s.Target, s.Path) }

// Beside returns the path in To of another name in the same directory.
func (s *Step) Beside(name string) string { return path.Join(path.Dir(s.Dst()), name) }

// Mode returns the st_mode of the source, or of the name that is removed.
func (s *Step) Mode() uint32 { return cmp.Or(s.Want.Mode, s.Have.Mode) }

// Makes reports whether the step puts a new file of any type under its name.
func (s *Step) Makes() bool { return s.Action == Create || s.Action == Replace }

// Carries reports whether the step needs the bytes of a regular file.
func (s *Step) Carries() bool { return s.Makes() && s.Want.IsFile() && s.First == nil }

// Pending reports whether neither the name nor a directory above it has failed or was skipped.
func (s *Step) Pending() bool { return s == nil || s.Err == nil && !s.Passed && s.Parent.Pending() }

// ReadLink sets Link.
func (s *Step) ReadLink(ctx context.Context) (err error) {
	if s.Link == "" && s.Want.Kind() == attr.TypeLink {
		s.Link, err = s.From.Readlink(ctx, s.Src())
	}
	return Unreadable(err)
}

// Done reports a finished step, and its error if any. It does not report an error after ctx has ended, because the
// name is not at fault.
func (p *Plan) Done(ctx context.Context, s *Step, err error) {
	if s.Err = err; err == nil || ctx.Err() == nil {
		p.Report(s)
	}
}

func (p *Plan) skip(path, why string) {
	if p.Skipped != nil {
		p.Skipped(path, why)
	}
}

type sourceError struct{ error }

func (e sourceError) Unwrap() error { return e.error }

// Unreadable marks an error as caused by the source. It returns nil for nil.
func Unreadable(err error) error {
	if err == nil {
		return nil
	}
	return sourceError{err}
}

// IsUnreadable reports whether an error was caused by the source.
func IsUnreadable(err error) bool { return errors.As(err, new(sourceError)) }

// Plain strips the paths from an error of package os. They would confuse users, because they name part files or are
// relative to a volume.
func Plain(err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return e.Err
	} else if e, ok := errors.AsType[*os.LinkError](err); ok {
		return e.Err
	}
	return err
}
