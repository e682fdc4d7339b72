package mount

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/base/when"
	"rfs/internal/config"
	"rfs/internal/host"
	"rfs/internal/host/fusecaps"
)

// Cache says which cache keeps the bytes of files that programs read and write.
type Cache uint8

const (
	// CacheNone hands each read and write straight to the client (FOPEN_DIRECT_IO), which keeps its own
	// caches coherent with the other clients'. Only mapped files, small files and programs are in the kernel's page
	// cache.
	CacheNone Cache = iota
	// CachePage keeps read data in the kernel's page cache, and revalidates it at each open. Writes with O_RDWR go
	// through that cache.
	CachePage
	// CacheAuto, the default, also lets the page cache answer short and repeated reads, coherently with other clients.
	// Without Config.Alone it falls back to CacheNone.
	CacheAuto
)

func (c Cache) String() string { return [...]string{"none", "page", "auto"}[c] }

// MaxIO is the size in bytes of the largest read or write request. It is the kernel's default limit.
const MaxIO = 1 << 20

// Options are the mount options after `-o`. The zero value is not valid; see DefaultOptions.
type Options struct {
	ReadOnly   bool
	AllowOther bool // users other than the mounting one may use the mount; the default for root
	Suid       bool // honour set-user-ID bits and capabilities of files; off by default, as usual for scratch space
	Dev        bool // honour device nodes
	NoExec     bool
	NoAtime    bool
	// StrictAtime updates the access time for every open that reads the file, and not only for the first one after a
	// change.
	StrictAtime bool

	Cache Cache
	// CacheDir is a directory on a local disk, in which the mount caches up to CacheSize bytes of the files that it
	// reads. If it is empty, there is no disk cache.
	CacheDir  string
	CacheSize int64
	// Soft makes requests fail with EIO when the cluster did not answer for Timeout. The
	// default, hard, waits for the cluster as long as it takes, as NFS does: a job
	// continues after an outage instead of failing. A waiting program can be killed either way.
	Soft    bool
	Timeout time.Duration // default 60 s

	// DirSync makes each directory change reach the metadata service before the call returns (dirsync in mount(8)).
	DirSync bool

	// LocalLocks leaves flock(2) and fcntl(2) locks to the kernel, so that other nodes do not see them. The close of a
	// small file that was only read then needs no request.
	LocalLocks bool

	// EntryTimeout and AttrTimeout are how long the kernel may answer from names and attributes that it has seen
	// before. 0, the default, makes names and attributes linearizable across clients.
	// Above 0, programs see the changes of other clients that much later.
	EntryTimeout, AttrTimeout time.Duration

	MaxRead       int // maximum size of a read request in bytes, default MaxIO
	MaxBackground int // limit of asynchronous requests in flight (read-ahead, AIO), default 64

	// NoRing disables rings, by which programs read and write without FUSE.
	NoRing bool
	// RingMemory limits the bytes that one user shares with the mount (default: an eighth of the node's memory). Rings
	// limits the number of a user's rings, buffers and connections (default: 4096).
	RingMemory int64
	Rings      int
	// RingPoll is how long the mount watches a ring for the next request, which keeps a processor busy.
	RingPoll time.Duration

	// Detached makes the mount answer commands from processes whose mount table does not list it. Staging by root
	// needs that, because it removes its mount from the directory tree.
	Detached bool

	Debug bool // log each FUSE request

	masked uint64 // capabilities of the kernel that the mount does not use

	// Remount changes an existing mount; see the function Remount.
	Remount bool

	// These are for the program that connects to the cluster. They are parsed here because all options arrive in one
	// string.
	Config    string // path of the client's configuration
	KeyFile   string // path of the cluster's key
	Transport string // auto, rdma, roce, tcp
	Pool      string // pool of new files
	Log       string // path of the log
	Metrics   string // HOST:PORT for /metrics
	Snapshot  string // name of the snapshot that is mounted
	AsOf      string // mount the newest snapshot before this time; not parsed yet
	CPUs      string // the processors on which the program runs, like 0-1:64-65
	NoRevive  bool   // the mount ends if the program is killed
	UserNS    bool   // the ids of a user namespace are meant to be those of the cluster
}

// DefaultOptions returns the options of a mount without `-o`; root says whether root mounts.
func DefaultOptions(root bool) Options {
	return Options{AllowOther: root, Cache: CacheAuto, Timeout: time.Minute, MaxRead: MaxIO, MaxBackground: 64}
}

// ignored are options of mount(8) and fstab(5) that are for other programs, or that describe how rfs behaves anyway.
var ignored = []string{
	"", "rw", "defaults", "auto", "noauto", "user", "nouser", "users", "owner", "group", "_netdev", "nofail", "async",
	"nosuid", "nodev", "exec", "norelatime", "atime", "nodiratime", "diratime", "default_permissions",
	"nolazytime", "lazytime", "hard", "nonempty", "silent", "loud", "noiversion", "nomand",
}

// setters are the options that take no value and change something.
var setters = map[string]func(*Options){
	"ro":            func(o *Options) { o.ReadOnly = true },
	"suid":          func(o *Options) { o.Suid = true },
	"dev":           func(o *Options) { o.Dev = true },
	"noexec":        func(o *Options) { o.NoExec = true },
	"noatime":       func(o *Options) { o.NoAtime, o.StrictAtime = true, false },
	"strictatime":   func(o *Options) { o.NoAtime, o.StrictAtime = false, true },
	"relatime":      func(o *Options) { o.StrictAtime = false },
	"allow_other":   func(o *Options) { o.AllowOther = true },
	"noallow_other": func(o *Options) { o.AllowOther = false },
	"soft":          func(o *Options) { o.Soft = true },
	"dirsync":       func(o *Options) { o.DirSync = true },
	"localflock":    func(o *Options) { o.LocalLocks = true },
	"flock":         func(o *Options) { o.LocalLocks = false },
	"noring":        func(o *Options) { o.NoRing = true },
	"ring":          func(o *Options) { o.NoRing = false },
	"detached":      func(o *Options) { o.Detached = true },
	"norevive":      func(o *Options) { o.NoRevive = true },
	"userns":        func(o *Options) { o.UserNS = true },
	"debug":         func(o *Options) { o.Debug = true },
	"rw":            func(o *Options) { o.ReadOnly = false },
	"hard":          func(o *Options) { o.Soft = false },
	"nosuid":        func(o *Options) { o.Suid = false },
	"nodev":         func(o *Options) { o.Dev = false },
	"exec":          func(o *Options) { o.NoExec = false },
	"atime":         func(o *Options) { o.NoAtime = false },
	"remount":       func(o *Options) { o.Remount = true },
}

// valued are the options NAME=VALUE.
var valued = map[string]func(o *Options, v string) error{
	"cache":          setCache,
	"cache_dir":      setCacheDir,
	"cache_size":     setCacheSize,
	"timeo":          func(o *Options, v string) (err error) { o.Timeout, err = duration(v, time.Second/10); return },
	"entry_timeout":  func(o *Options, v string) (err error) { o.EntryTimeout, err = duration(v, time.Second); return },
	"attr_timeout":   func(o *Options, v string) (err error) { o.AttrTimeout, err = duration(v, time.Second); return },
	"max_read":       func(o *Options, v string) (err error) { o.MaxRead, err = number(v, 4096, MaxIO); return },
	"max_background": func(o *Options, v string) (err error) { o.MaxBackground, err = number(v, 1, 65535); return },
	"rings":          func(o *Options, v string) (err error) { o.Rings, err = number(v, 3, 32768); return },
	"kernel":         setKernel,
	"cpus":           setCPUs,
	"ring_memory":    setRingMemory,
	"ring_poll":      setRingPoll,
	"config":         func(o *Options, v string) error { return setText(&o.Config, v) },
	"key":            func(o *Options, v string) error { return setText(&o.KeyFile, v) },
	"transport":      func(o *Options, v string) error { return setText(&o.Transport, v) },
	"pool":           func(o *Options, v string) error { return setText(&o.Pool, v) },
	"log":            func(o *Options, v string) error { return setText(&o.Log, v) },
	"metrics":        func(o *Options, v string) error { return setText(&o.Metrics, v) },
	"snapshot":       func(o *Options, v string) error { return setText(&o.Snapshot, v) },
	"as_of":          func(o *Options, v string) error { return setText(&o.AsOf, v) },
	"fsname":         func(*Options, string) error { return nil },
	"subtype":        func(*Options, string) error { return nil },
	"comment":        func(*Options, string) error { return nil },
}

// ParseOptions applies the comma-separated options s, in the form of `-o` and fstab, to base, and reports all mistakes
// at once. If two options conflict, the later one wins. With sloppy, for `mount -s`, it ignores unknown options.
func ParseOptions(base Options, s string, sloppy bool) (Options, error) {
	var errs []error
	for opt := range strings.SplitSeq(s, ",") {
		name, value, has := strings.Cut(strings.TrimSpace(opt), "=")
		set, isSet := setters[name]
		setTo, isValued := valued[name]
		switch {
		case has && isValued:
			if err := setTo(&base, value); err != nil {
				errs = append(errs, fmt.Errorf("mount option %s=%s: %w", name, value, err))
			}
		case !has && isSet:
			set(&base)
		case !has && slices.Contains(ignored, name), strings.HasPrefix(name, "x-"), strings.HasPrefix(name, "X-"):
		case !has && isValued:
			errs = append(errs, fmt.Errorf("mount option %s needs a value: %s=VALUE", name, name))
		case has && (isSet || slices.Contains(ignored, name)):
			errs = append(errs, fmt.Errorf("mount option %s takes no value, have %q", name, value))
		case !sloppy:
			errs = append(errs, fmt.Errorf("mount option %q is not known; the options are %s", name, known()))
		}
	}
	if len(errs) == 0 && !base.Remount {
		errs = append(errs, base.checkCache())
	}
	return base, errors.Join(errs...)
}

// known lists the options that do something.
func known() string {
	names := slices.Collect(maps.Keys(setters))
	for n := range valued {
		names = append(names, n+"=")
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func setCache(o *Options, v string) error {
	switch v {
	case "auto":
		o.Cache = CacheAuto
	case "none":
		o.Cache = CacheNone
	case "page":
		o.Cache = CachePage
	default:
		return errors.New("want auto (the default), none (each request goes to the client) or page (the kernel caches what was read)")
	}
	return nil
}

func setCPUs(o *Options, v string) error {
	o.CPUs = v
	_, err := host.ParseCPUs(v)
	return err
}

func setKernel(o *Options, v string) error {
	lacked, err := fusecaps.LackedBy(v)
	o.masked = 0
	for _, c := range lacked {
		o.masked |= c.Flag
	}
	return err
}

func setRingMemory(o *Options, v string) error {
	size, err := config.ParseSize(v)
	if o.RingMemory = size.Bytes; err == nil && size.Bytes < 1<<20 {
		return errors.New("want at least 1MiB; the option noring turns rings off")
	}
	return err
}

func setRingPoll(o *Options, v string) (err error) {
	if o.RingPoll, err = duration(v, time.Microsecond); err != nil || o.RingPoll > 250*time.Millisecond {
		return errors.New("want a time of up to 250ms, such as 50us")
	}
	return nil
}

func setText(dst *string, v string) error {
	if v == "" {
		return errors.New("the value is empty")
	}
	*dst = v
	return nil
}

// duration parses "250ms" or a plain number of units.
func duration(v string, unit time.Duration) (time.Duration, error) {
	if f, err := strconv.ParseFloat(v, 64); err == nil {
		v = fmt.Sprintf("%fs", f*unit.Seconds())
	}
	d, err := when.ParseDuration(v)
	if err != nil || d > 365*24*time.Hour {
		return 0, fmt.Errorf("want a time such as 250ms or 2m, or a number of units of %v", unit)
	}
	return d, nil
}

func number(v string, low, high int) (int, error) {
	n, err := strconv.Atoi(v)
	if err != nil || n < low || n > high {
		return 0, fmt.Errorf("want a number from %d to %d", low, high)
	}
	return n, nil
}

// flags returns the mount flags of o for mount(2), and the same as words for fusermount3. Both default to nosuid and
// nodev.
func (o Options) flags() (flags uintptr, words []string) {
	flags = unix.MS_NOSUID | unix.MS_NODEV
	for _, b := range []struct {
		set     bool
		toggles uintptr
		word    string
	}{
		{o.ReadOnly, unix.MS_RDONLY, "ro"},
		{o.Suid, unix.MS_NOSUID, "suid"},
		{o.Dev, unix.MS_NODEV, "dev"},
		{o.NoExec, unix.MS_NOEXEC, "noexec"},
		{o.NoAtime, unix.MS_NOATIME, "noatime"},
	} {
		if b.set {
			flags, words = flags^b.toggles, append(words, b.word)
		}
	}
	return flags, words
}
