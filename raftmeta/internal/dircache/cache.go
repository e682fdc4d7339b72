package dircache

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/base/random"
	"rfs/internal/grant"
	"rfs/internal/observe/trace"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Service is the metadata service as a Cache needs it. remote.Service documents the methods.
type Service interface {
	Session() rfs.SessionID
	LeaseUntil() time.Time
	LeaseHolds() bool
	Map(ctx context.Context, min rfs.Epoch) (*placement.Map, error)
	CachedMap() *placement.Map
	Has(v placement.Version) bool
	Query(ctx context.Context, q *metapb.Query, room int) (*metapb.Response, error)
	Retry(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error)
	CommandOrCancel(ctx context.Context, cmd *metapb.Command, settled func(answered bool)) (*metapb.Response, error)
	Context() context.Context
	Go(f func())
}

// Config is what a Cache needs. session.Config documents the fields.
type Config struct {
	Log       *slog.Logger
	SyncNames bool
	Names     int
	Trace     *trace.Client // default: one that nobody asks
}

// A Cache has the directories that are delegated to the session. The client looks names up in them, and changes
// them, by the same functions as the state machine; the backlog reports the changes to the service.
//
// A delegated directory need not be known completely. The client asks the service for the rest, and keeps the answer
// unless a command that was under way meanwhile may have changed it. All other calls go to the service, after the
// earlier changes of the same inodes.
//
// A directory can also be delegated for reading only (lend.go). The client then keeps what it learns in the same way, and changes
// nothing by itself.
type Cache struct {
	service    Service
	cfg        Config
	backlog    *Backlog
	allowances allowances

	mu    sync.Mutex // guards all below; locked before the mutexes of backlog and allowances
	dirs  map[rfs.InodeID]*localDir
	files map[rfs.InodeID]*localFile // all entries of dirs that are no directories and whose inodes are known; of linked files, those in their groups
	size  int                        // names in dirs
	trees map[rfs.InodeID]*tree

	session rfs.SessionID
	numbers numbers

	changing map[spot]int      // how many commands under way may change the spot
	asking   int               // queries under way
	asked    map[spot]int      // how many of them are about a name
	changed  map[spot]struct{} // since the first of these queries, by commands that have ended

	tries     map[rfs.InodeID]*tries
	credit    walkCredit
	borrowing int // directories that the session asks for in the background
	opens     localOpens
	waited    time.Time // until when a recall last had to wait long for the kernel

	reads     []lateRead
	readsDue  *time.Timer // reports them
	sentReads sentReads
	purgeAge  atomic.Int64 // see SetPurgeAge
}

// spot is a name in a directory or, without a name, an inode.
type spot struct {
	inode rfs.InodeID
	name  string
}

type localDir struct {
	attr     attr.Attr
	shared   bool                  // for reading only: other sessions may have it, too
	tree     rfs.InodeID           // whose delegation covers it; 0: it has one of its own
	joint    *joint                // set from the start if other sessions change other names in it
	known    bool                  // attr is valid, except for the size, links and times that change with the names
	exact    bool                  // these are valid, too
	counting chan struct{}         // closed when the service has answered a question for them; nil: none is under way
	names    map[string]*localFile // nil: the name does not exist
	complete bool                  // names has all names of the directory
	others   *nameFilter           // all names of the directory that names lacks; nil: not known
	coming   *nameFilter           // others, on its way
	listings int                   // under way, with attributes
	// listedAlone says that a listing began after the directory was delegated for changes, so that it tells which files are overwritable.
	listedAlone bool
	list        []attr.DirEntry // all names, in the order of their cookies; nil: not known. Its entries never change
	listing     chan struct{}   // closed when list or others has come; nil: neither is on its way
	misses      int64           // names that programs looked up and that were not known, since the last list
	edits       int             // changes of names by this session
	kept        keptDir
	grant       uint64
	done        int // changes that were made without the service
}

type localFile struct {
	dir   *localDir
	name  string
	attr  attr.Attr
	known bool // attr is valid. Never set for a directory: its own delegation has its attributes
	// private says that the file was made or overwritten here, and that no other session has opened it since; writers is how often it is open
	// for writing.
	private bool
	changed bool // by this session
	writers int
	lookups int          // by the kernel
	target  string       // of a symbolic link; "": not known
	xattrs  *attr.Xattrs // all extended attributes; nil: not known
	lacks   []string     // names of extended attributes that the inode does not have
}

const (
	// maxTries bounds the directories of which tries are remembered.
	maxTries = 4096
	// maxListed is the largest directory that is listed when it is delegated. A listing also shows which names do not
	// exist.
	maxListed = 1024
	// The session lists a larger directory after programs have looked up 1/missesToList of its names.
	missesToList = 64
	// maxLocalDirs and maxLocalNames bound the memory: some 50 MB.
	maxLocalDirs  = 4096
	maxLocalNames = 1 << 17
)

// New returns a cache without a session, and its backlog.
func New(service Service, cfg Config) (*Cache, *Backlog) {
	cfg.Names = cmp.Or(cfg.Names, maxLocalNames)
	if cfg.Trace == nil {
		cfg.Trace = trace.NewClient()
	}
	c := &Cache{service: service, cfg: cfg, backlog: newBacklog(cfg.Trace), changing: map[spot]int{}, changed: map[spot]struct{}{}, asked: map[spot]int{}}
	c.reset(0)
	return c, c.backlog
}

// await waits without mu for the answer to another caller's request, or for the end of ctx.
func (c *Cache) await(ctx context.Context, answered <-chan struct{}) {
	defer trace.WaitIn(ctx, trace.Queue, "").End()
	_ = pause.Unlocked(ctx, &c.mu, answered)
}

// Begin forgets all that the last session knew. The caller then runs Backlog.Report for the new one.
func (c *Cache) Begin(id rfs.SessionID) {
	c.reset(id)
	c.backlog.begin()
}

func (c *Cache) reset(id rfs.SessionID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.session = id
	c.dirs, c.files, c.size = map[rfs.InodeID]*localDir{}, map[rfs.InodeID]*localFile{}, 0
	c.numbers, c.reads, c.tries, c.trees = numbers{}, nil, map[rfs.InodeID]*tries{}, map[rfs.InodeID]*tree{}
	c.opens = localOpens{unknown: map[rfs.InodeID]localOpen{}, told: map[rfs.InodeID]int{}, writing: map[rfs.InodeID]int{}}
	c.allowances.reset()
}

// keepsAttr reports whether the session has a subdirectory, or the group of a linked file, and so keeps the answer to a Getattr of it.
func (c *Cache) keepsAttr(ino rfs.InodeID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.dirs[ino] != nil || c.files[ino] != nil
}

// find returns the inode of a name, if it is known here; a nil file means that the name does not exist. mu is held.
func (c *Cache) find(dir rfs.InodeID, name string) (d *localDir, f *localFile, known bool) {
	if d = c.dirs[dir]; d == nil || c.changing[spot{dir, name}] > 0 {
		return nil, nil, false
	}
	f, known = d.names[name]
	return d, f, known || d.isAbsent(name)
}

// attr returns the attributes of an inode, if they are known here, and the directory that has them. mu is held.
func (c *Cache) attr(ino rfs.InodeID) (*attr.Attr, *localDir) {
	if c.changing[spot{inode: ino}] > 0 {
		return nil, nil
	}
	if d := c.dirs[ino]; d != nil && d.known && d.exact {
		return &d.attr, d
	}
	if f := c.files[ino]; f != nil && f.known {
		return &f.attr, f.dir
	}
	return nil, nil
}

// forget marks the inode or name at p as unknown. mu is held.
func (c *Cache) forget(p spot) {
	if p.name == "" {
		if d := c.dirs[p.inode]; d != nil {
			d.known = false
		}
		if f := c.files[p.inode]; f != nil {
			f.known = false
		}
		return
	}
	if d := c.dirs[p.inode]; d != nil {
		d.exact = false
		d.edited()
		c.put(d, p.name, &localFile{dir: d, name: p.name})
	}
}

// edited notes that a name may have changed.
func (d *localDir) edited() {
	d.edits++
	d.list, d.kept.answers = nil, 0
}

// changedHere counts a change without the service. The list stays if only attributes have changed.
func (d *localDir) changedHere(names bool) {
	if d.done, d.kept.answers = d.done+1, 0; names {
		d.edited()
	}
}

// put sets the inode of a name; nil: the name does not exist. mu is held.
func (c *Cache) put(d *localDir, name string, f *localFile) {
	c.remove(d, name)
	d.joint.use(name)
	if f != nil || !d.isAbsent(name) {
		d.names[name] = f
		c.size++
	}
	if f != nil && f.attr.Inode != 0 && !f.attr.IsDir() && (!f.attr.IsLinked() || d.isGroup()) {
		c.files[f.attr.Inode] = f
	}
}

// remove forgets a name. mu is held.
func (c *Cache) remove(d *localDir, name string) {
	f, had := d.names[name]
	if f != nil && c.files[f.attr.Inode] == f {
		delete(c.files, f.attr.Inode)
	}
	if had {
		delete(d.names, name)
		c.size--
	}
}

// change notes that a command is under way which may change names or attributes. They count as unknown until the caller
// calls end.
func (c *Cache) change(cmd *metapb.Command) (end func()) {
	if cmd.GetLock() != nil || cmd.GetDelegate() != nil {
		return func() {}
	}
	if op := cmd.GetOpen(); op != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.tellOpens(func(ino, _ rfs.InodeID) bool { return ino == rfs.InodeID(op.GetInode()) })
		if f := c.files[rfs.InodeID(op.GetInode())]; f != nil {
			f.private = false // from now on the answers of the service count
		}
		return c.underWay(spot{inode: rfs.InodeID(op.GetInode())}) // its answer would lack what is changed here meanwhile
	}
	ps := publishedSpots(cmd.GetPublish())
	for _, at := range attr.Subjects(cmd) {
		if at.Inode != 0 && cmd.GetPublish() == nil {
			ps = append(ps, spot{rfs.InodeID(at.Inode), string(at.Name)})
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, ino := range attr.Expected(cmd) { // the session may have its link group
		if ino != 0 && c.dirs[ino] == nil {
			ps = append(ps, spot{inode: ino})
		}
	}
	if f := c.files[rfs.InodeID(cmd.GetSetxattr().GetInode())]; f != nil {
		f.attr.Plain = false
	}
	if cmd.GetUnlink() != nil || cmd.GetRename() != nil || cmd.GetLink() != nil || cmd.GetPublish() != nil {
		c.tellOpens(func(ino, dir rfs.InodeID) bool { // the file may lose its name, or get into another directory
			return slices.ContainsFunc(ps, func(p spot) bool { return p.inode == dir || p.inode == ino })
		})
	}
	return c.begun(ps...)
}

// underWay notes that a command about p is under way, until the caller calls end. mu is held.
func (c *Cache) underWay(p spot) (end func()) {
	c.changing[p]++
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		uncount(c.changing, p)
	}
}

// uncount takes one off a count, and drops it at 0.
func uncount[K comparable](counts map[K]int, k K) {
	if counts[k]--; counts[k] <= 0 {
		delete(counts, k)
	}
}

// begun is change for the spots ps. mu is held.
func (c *Cache) begun(ps ...spot) (end func()) {
	for _, p := range ps {
		c.changing[p]++
		c.forget(p)
	}
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, p := range ps {
			uncount(c.changing, p)
			c.forget(p)
			if c.asking > 0 {
				c.changed[p] = struct{}{}
			}
		}
	}
}

// lookupHere is Lookup in a delegated directory. If known is set, a nil means that the name does not exist. Else the
// caller asks the service, after it has flushed the changes of the inode after.
func (c *Cache) lookupHere(dir rfs.InodeID, name string) (a *attr.Attr, known bool, after rfs.InodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d, f, known := c.find(dir, name)
	switch {
	case !known && d != nil: // the session has not changed that name
		c.missed(d)
		return nil, false, 0
	case !known || !c.service.LeaseHolds():
		return nil, false, dir
	case f == nil:
		return nil, true, 0
	}
	if at, _ := c.attr(f.attr.Inode); at != nil {
		return new(*at), true, 0
	}
	if f.attr.IsDir() || f.attr.IsLinked() {
		return nil, false, f.attr.Inode
	}
	return nil, false, d.attr.Inode
}

func (c *Cache) getattrHere(ino rfs.InodeID) (a attr.Attr, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if at, _ := c.attr(ino); at != nil && c.service.LeaseHolds() {
		return *at, true
	}
	return a, false
}

// makeHere carries out a Create or Mknod in a delegated directory, if the name does not exist.
func (c *Cache) makeHere(cmd *metapb.Command, op attr.Creation) (res attr.OpenResult, ok bool) {
	at := attr.Subjects(cmd)[0]
	dir, name := rfs.InodeID(at.Inode), string(at.Name)
	typ, target := op.GetMode()&attr.TypeMask, cmd.GetMknod().GetTarget()
	if cmd.GetCreate() != nil {
		typ = attr.TypeFile
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	d, f, known := c.find(dir, name)
	if !c.mayWorkAlone() || !known || f != nil || !c.isCurrent(d) || d.attr.ACL || c.numbers.next() == 0 || attr.CheckName(at.Name) != wire.StatusOK || attr.MayMake(&d.attr, typ, target) != wire.StatusOK {
		return res, false
	}
	made := &metapb.Made{Inode: c.numbers.next(), Delegated: typ == attr.TypeDir && len(c.dirs) < maxLocalDirs}
	ino := rfs.InodeID(made.Inode)
	a := attr.New(&d.attr, ino, typ|op.GetMode()&^(attr.TypeMask|op.GetUmask()&attr.Permissions), op.GetUid(), op.GetGid(), time.Now().UnixNano())
	a.Size, a.Rdev, a.Change, a.Plain = int64(len(target)), cmd.GetMknod().GetRdev(), d.grant, true
	if typ == attr.TypeFile {
		m := c.service.CachedMap()
		if m == nil || m.Pool(d.attr.Layout.Pool) == nil {
			return res, false
		}
		p := m.Pool(d.attr.Layout.Pool)
		made.Start = uint32(attr.ChooseStart(m, p, random.Uint64()))
		a.Layout = p.Layout(rfs.SlotID(made.Start))
	}
	if !c.allowances.takeFile(a.Accounts()) {
		return res, false
	}
	switch k := cmd.GetOp().(type) {
	case *metapb.Command_Create:
		k.Create.Made = made
	case *metapb.Command_Mknod:
		k.Mknod.Made = made
	}
	cmd.Time = a.Btime
	c.postpone(cmd, d, d, ino)
	c.useNumber()
	if a.IsDir() {
		d.attr.Nlink++
	}
	d.attr.Touch(1, cmd.Time)
	f = &localFile{dir: d, name: name, attr: a, known: !a.IsDir(), private: true, changed: true, target: string(target)}
	res = attr.OpenResult{Attr: a, Cache: attr.CacheRead, Grant: d.grant, Created: true}
	if cmd.GetCreate().GetOpen() != 0 {
		c.opens.begin(ino, attr.OpenMode(cmd.GetCreate().GetOpen()))
	}
	if attr.OpenMode(cmd.GetCreate().GetOpen())&attr.OpenWrite != 0 {
		f.writers, res.Cache = 1, attr.CacheReadWrite
	}
	c.put(d, name, f)
	if made.Delegated {
		c.dirs[ino] = &localDir{attr: a, known: true, exact: true, names: map[string]*localFile{}, complete: true, grant: d.grant}
	}
	c.shrink()
	return res, true
}

// removeHere carries out an Unlink in a delegated directory. It removes linked files whose groups are delegated, too, and empty directories that
// the session has for itself. The report must not wait for a recall from other readers: their answers may stand behind reports that wait for this session.
// The top of an account may have snapshots, of which only the service knows.
func (c *Cache) removeHere(cmd *metapb.Command) (a attr.Attr, ok bool) {
	op := cmd.GetUnlink()
	c.mu.Lock()
	defer c.mu.Unlock()
	d, f, known := c.find(rfs.InodeID(op.GetParent()), string(op.GetName()))
	if !c.mayWorkAlone() || !known || f == nil || !c.isCurrent(d) {
		return a, false
	}
	at, in := c.attr(f.attr.Inode)
	if at == nil || in.shared || !attr.IsExpected(at.Inode, op.GetInode()) || at.IsDir() != op.GetDir() || at.IsDir() && (at.Size > 0 || in.joint != nil || at.Account == at.Inode) {
		return a, false
	}
	c.tellOpens(func(ino, _ rfs.InodeID) bool { return ino == at.Inode })
	if !in.isGroup() {
		in = d
	}
	c.postpone(cmd, d, in, at.Inode)
	at.Nlink, at.Ctime = at.Nlink-1, cmd.Time
	switch a = *at; {
	case a.IsDir():
		a.Nlink = 0
		d.attr.Nlink--
		c.drop(a.Inode)
	case in.isGroup() && a.Nlink == 0:
		c.put(in, attr.NameInGroup(a.Inode), nil)
	}
	d.attr.Touch(-1, cmd.Time)
	c.put(d, f.name, nil)
	return a, true
}

// openHere opens a file for reading that no other session can have open for writing. Opens for writing reach the service first: if
// the session dies, the service must recover the size of the file.
func (c *Cache) openHere(cmd *metapb.Command) (res attr.OpenResult, ok bool) {
	op := cmd.GetOpen()
	c.mu.Lock()
	defer c.mu.Unlock()
	ino := rfs.InodeID(op.GetInode())
	f := c.files[ino]
	if at, _ := c.attr(ino); at == nil || f == nil || !at.IsRegular() || attr.OpenMode(op.GetMode()) != attr.OpenRead || !c.service.LeaseHolds() {
		return res, false
	}
	if c.isVersion2() && c.opens.told[ino] == 0 {
		return attr.OpenResult{Attr: f.attr, Cache: attr.CacheRead, Grant: c.opens.add(ino, f.dir)}, true
	}
	if !f.private || !c.mayWorkAlone() {
		return res, false
	}
	c.opens.begin(ino, attr.OpenRead)
	c.postpone(cmd, f.dir, f.dir, f.attr.Inode)
	res = attr.OpenResult{Attr: f.attr, Cache: attr.CacheRead, Grant: f.dir.grant}
	if f.writers > 0 {
		res.Cache = attr.CacheReadWrite
	}
	return res, true
}

// setattrHere carries out a Setattr, unless it has a tag. A tag means that bytes are dropped, which the service must
// know first. The service also decides whether a file fits the quotas of a new user or group.
func (c *Cache) setattrHere(cmd *metapb.Command) (a attr.Attr, ok bool) {
	op := cmd.GetSetattr()
	c.mu.Lock()
	defer c.mu.Unlock()
	at, d := c.attr(rfs.InodeID(op.GetInode()))
	if !c.mayWorkAlone() || at == nil || d.shared || d.joint != nil && at.IsDir() || op.Mode != nil && at.ACL || op.Size != nil && (op.GetTag() != nil || !at.IsRegular() || op.GetSize() < 0) {
		return a, false
	}
	given := *at
	if given.Set(op, 0); c.Limited(given.Accounts()) != c.Limited(at.Accounts()) {
		return a, false
	}
	c.postpone(cmd, d, d, at.Inode)
	if op.GetCommit() != nil {
		at.Commit(op.GetCommit())
	}
	if op.Size != nil {
		at.Resize(op, cmd.Time)
	}
	at.Set(op, cmd.Time)
	return *at, true
}

// maxHere is the largest extended attribute that waits in the backlog.
const maxHere = 256

// setxattrHere sets an extended attribute of a file that this session made, and no other one has opened. The caller has checked the name
// and the value. The service itself decides about names with a meaning for the kernel.
func (c *Cache) setxattrHere(cmd *metapb.Command) bool {
	op := cmd.GetSetxattr()
	if op.GetFlags() != 0 || len(op.GetName()) > rfs.MaxName || len(op.GetValue()) > maxHere || !strings.HasPrefix(string(op.GetName()), "user.") {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.files[rfs.InodeID(op.GetInode())]
	at, d := c.attr(rfs.InodeID(op.GetInode()))
	if !c.mayWorkAlone() || at == nil || f == nil || !f.private || !c.isVersion2() {
		return false
	}
	c.postpone(cmd, d, d, at.Inode)
	f.xattrs, f.lacks, at.Plain = nil, nil, false
	at.Ctime = cmd.Time
	return true
}

// setModeHere sets an access ACL that says no more than a mode, as a Setattr. cp -p and mv give each copy its permissions in that way.
func (c *Cache) setModeHere(ino rfs.InodeID, value []byte) bool {
	acl, valid := attr.DecodeACL(value)
	a, known := c.getattrHere(ino)
	if !valid || !acl.IsMode() || !known || !c.isVersion2() {
		return false
	}
	set := &metapb.Setattr{Inode: uint64(ino), Mode: new(a.Mode&^(attr.TypeMask|attr.Permissions) | acl.Mode())}
	_, ok := c.setattrHere(&metapb.Command{Op: &metapb.Command_Setattr{Setattr: set}})
	return ok
}

// commitHere carries out a Commit, as a part of a Setattr, if this session made the file and no other session has opened
// it.
func (c *Cache) commitHere(op *metapb.Commit) (a attr.Attr, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.files[rfs.InodeID(op.GetInode())]
	at, d := c.attr(rfs.InodeID(op.GetInode()))
	if !c.mayWorkAlone() || at == nil || f == nil || !f.private {
		return a, false
	}
	at.Commit(op)
	set := &metapb.Setattr{Inode: op.GetInode(), Commit: op, Ctime: new(at.Ctime)}
	c.postpone(&metapb.Command{Op: &metapb.Command_Setattr{Setattr: set}}, d, d, at.Inode)
	return *at, true
}

// Close puts a close, with its commit, into the backlog.
func (c *Cache) Close(f *metapb.CloseOne, done chan<- Closed) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ino := rfs.InodeID(f.GetInode())
	if local := c.opens.close(ino, f); done == nil && (local || c.readHere(f)) {
		return
	}
	var told func()
	if at, _ := c.attr(ino); at != nil && f.GetCommit() != nil {
		at.Commit(f.GetCommit())
	} else if f.GetCommit() != nil {
		told = c.begun(spot{inode: ino})
	}
	empty := done == nil && c.backlog.closeMade(f)
	if x := c.files[ino]; x != nil && attr.OpenMode(f.GetMode())&attr.OpenWrite != 0 {
		x.writers--
		x.changed = true
	}
	if empty {
		return
	}
	cmd := closeCommand(f, time.Now().UnixNano())
	if attr.OpenMode(f.GetMode())&attr.Accessed != 0 {
		*c.sentReads.of(ino) = lateRead{ino, cmd.Time}
		if at, _ := c.attr(ino); at != nil {
			at.Atime = max(at.Atime, cmd.Time)
		}
	}
	c.backlog.add(deferred{cmd: cmd, on: concerns{0, 0, ino}, done: done, told: told})
}

// Committed notes the Attr.Change in the answer to a close that left the file open. The cache has had the rest since Close.
func (c *Cache) Committed(ino rfs.InodeID, change uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if at, _ := c.attr(ino); at != nil {
		at.Change = max(at.Change, change)
	}
}

func closeCommand(f *metapb.CloseOne, at int64) *metapb.Command {
	return &metapb.Command{Time: at, Op: &metapb.Command_Close{Close: &metapb.Close{Files: []*metapb.CloseOne{f}}}}
}

// isCurrent reports whether d is delegated for changes and its attributes are known, so that d can be changed here. mu is held.
func (c *Cache) isCurrent(d *localDir) bool {
	return !d.shared && d.known && c.changing[spot{inode: d.attr.Inode}] == 0
}

// mayWorkAlone reports whether the session may make changes without the service.
func (c *Cache) mayWorkAlone() bool { return c.backlog.hasRoom() && c.service.LeaseHolds() }

// postpone puts a command that was carried out here into the backlog. It has changed the directories d and nd, which may
// be the same, and an inode in them. The command gets the present time unless it has one. mu is held.
func (c *Cache) postpone(cmd *metapb.Command, d, nd *localDir, ino rfs.InodeID) {
	c.postponeChange(deferred{cmd: cmd, on: concerns{d.attr.Inode, nd.attr.Inode, ino}}, d, nd)
}

func (c *Cache) postponeChange(change deferred, d, nd *localDir) {
	cmd := change.cmd
	if f := c.files[change.on[2]]; f != nil {
		f.changed = true
	}
	if cmd.Time == 0 {
		cmd.Time = time.Now().UnixNano()
	}
	toldLater.Inc()
	if t := c.tries[d.attr.Inode]; d.done == 0 && t != nil && (t.listed || t.ahead[grant.Write]) {
		c.walked(t, grant.Write)
	}
	names := len(attr.Subjects(cmd)[0].Name) > 0
	if d.changedHere(names); nd != d {
		nd.changedHere(names)
	}
	c.claimAfter(&change, d, nd)
	change.merges = c.isVersion2() && (d.joint == nil || cmd.GetRename() == nil) // a merged rename sets the directory's times
	c.backlog.add(change)
}
