package state

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
)

// store is what the parts of the Machine share: the keys, and the lock of their mirrors. Inodes, entries, attributes
// and queues are read from Pebble. Small things that are needed all the time (sessions, opens, locks, answers, the
// map) are also in memory, as a mirror of their keys.
type store struct {
	staged staged

	// mu guards all parts, since one batch changes them together. Update holds it while it changes the mirrors and
	// commits. Readers of a mirror, or of a few keys, share it. Long reads take a View, and need mu only while the
	// Pebble snapshot is made.
	mu    sync.RWMutex
	half  byte
	cache *cache
	index uint64 // the last applied Raft index
	term  uint64 // the term of that entry
	keys  int    // how many the last batch has changed
}

func (st *store) load(r reader) error {
	st.cache = new(cache)
	applied, err := r.get(keyOf(r.half, kApplied))
	if err != nil {
		return err
	}
	if len(applied) != 16 {
		return fmt.Errorf("%w: applied index", codec.ErrValue)
	}
	st.index, st.term = binary.BigEndian.Uint64(applied), binary.BigEndian.Uint64(applied[8:])
	return nil
}

// reader reads keys of one half: of the database, a snapshot or a batch.
type reader struct {
	r       pebble.Reader
	half    byte
	cache   *cache   // nil for a Pebble snapshot, which may be older than the cache
	moment  *moment  // nil: the present
	changes *changes // nil outside a Tx
}

// get returns the value, which must not be changed, or nil if there is none.
func (r reader) get(k key) ([]byte, error) {
	if r.moment != nil {
		return r.getAt(k.clone())
	}
	if v, ok := r.changes.get(k); ok {
		return v, nil
	}
	if v, ok := r.cache.get(k); ok {
		return v, nil
	}
	generation := r.cache.now()
	v, closer, err := r.r.Get(k.clone())
	if errors.Is(err, pebble.ErrNotFound) {
		r.cache.fill(generation, k, nil)
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("metadata state: %w", err)
	}
	defer closer.Close()
	v = append(make([]byte, 0, len(v)), v...)
	r.cache.fill(generation, k, v)
	return v, nil
}

// scan calls f with each key under the prefix, from the one at start on, until
// f returns false. The slices are valid during the call; k is without half and kind.
func (r reader) scan(prefix, start key, f func(k, v []byte) (bool, error)) error {
	if start == nil {
		start = prefix
	}
	if r.moment != nil {
		return r.scanAt(prefix, start, f)
	}
	it, err := r.r.NewIter(&pebble.IterOptions{LowerBound: prefix, UpperBound: prefix.after()})
	if err != nil {
		return fmt.Errorf("metadata state: %w", err)
	}
	defer it.Close()
	for ok := it.SeekGE(start); ok; ok = it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			return fmt.Errorf("metadata state: %w", err)
		}
		if more, err := f(it.Key()[2:], v); err != nil || !more {
			return err
		}
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("metadata state: %w", err)
	}
	return nil
}

// A loader fills a mirror from the pairs of one kind of key.
type loader struct {
	kind byte
	pair func(k, v []byte) error
}

func (r reader) loadAll(loaders ...loader) error {
	for _, l := range loaders {
		if err := r.scan(keyOf(r.half, l.kind), nil, func(k, v []byte) (bool, error) { return true, l.pair(k, v) }); err != nil {
			return err
		}
	}
	return nil
}

// nodes is scan for the inodes from first to last.
func (r reader) nodes(first, last rfs.InodeID, f func(n *Inode) (bool, error)) error {
	return r.scan(keyOf(r.half, kInode), keyOf(r.half, kInode).ino(first), func(k, v []byte) (bool, error) {
		if inoAt(k) > last {
			return false, nil
		}
		n, err := decodeNode(inoAt(k), v)
		if err != nil {
			return false, err
		}
		return f(n)
	})
}

// entries is scan for the entries of a directory, placeholders included, from a cookie on.
func (r reader) entries(dir rfs.InodeID, from uint64, f func(cookie uint64, x dirent) (bool, error)) error {
	return r.scan(keyOf(r.half, kEntry).ino(dir), r.entryKey(dir, from), func(k, v []byte) (bool, error) {
		x, err := decodeDirent(v)
		if err != nil {
			return false, err
		}
		return f(binary.BigEndian.Uint64(k[8:]), x)
	})
}

func (r reader) entryKey(dir rfs.InodeID, cookie uint64) key {
	return keyOf(r.half, kEntry).ino(dir).u64(cookie)
}

// node returns an inode, or nil if it does not exist or is trashed.
func (r reader) node(ino rfs.InodeID) (*Inode, error) {
	n, err := r.anyNode(ino)
	if n == nil || n.ext.trashed {
		return nil, err
	}
	return n, err
}

// anyNode is node that also finds an inode in the trash.
func (r reader) anyNode(ino rfs.InodeID) (*Inode, error) {
	v, err := r.get(keyOf(r.half, kInode).ino(ino))
	if v == nil || err != nil {
		return nil, err
	}
	return decodeNode(ino, v)
}

// An entryPos is the position that a name has in a directory, or would get.
type entryPos struct {
	cookie uint64
	spare  uint64 // the first earlier placeholder, which a new entry may reuse; 0: none
	ent    dirent // typ 0: the name is not there
}

// isFull reports whether a new name cannot be added, because 256 names have its hash.
func (p entryPos) isFull() bool { return p.cookie == 0 && p.spare == 0 }

// find looks a name up, by trying the cookies of its hash in order.
func (r reader) find(dir rfs.InodeID, name []byte) (entryPos, error) {
	var p entryPos
	base := cookieOf(name)
	for n := range uint64(cookieNumbers) {
		p.cookie = base + n
		v, err := r.get(r.entryKey(dir, p.cookie))
		if v == nil || err != nil {
			return p, err
		}
		x, err := decodeDirent(v)
		if err != nil {
			return p, err
		}
		if x.typ == 0 && p.spare == 0 {
			p.spare = p.cookie
		}
		if x.typ != 0 && string(x.name) == string(name) {
			p.ent = x
			return p, nil
		}
	}
	p.cookie = 0
	return p, nil
}

// A Tx is a batch of commands that is being applied, with the effects that the leader must know. After an error of the
// disk it does nothing more.
type Tx struct {
	reader
	Batch *pebble.Batch
	Err   error

	accounts *accounts // putNode counts each inode there; nil outside an Update
	grants   *grants   // changes of entries look at joint delegations; nil outside an Update
	lineage  *lineage  // records each inode's name; nil outside an Update, and before version 4
	versions *versions // keeps old values; nil while there are no snapshots
	hashes   *hashes   // changes void recorded hashes; nil outside an Update
	damage   *damage   // putNode notes the doubts of files; nil outside an Update
	effects  Effects

	// The command that is being applied:
	cmd     *metapb.Command
	index   uint64
	now     int64 // its time by the sender's clock
	served  int64 // its time by the leader's clock, since version 4
	session rfs.SessionID
	told    bool // the session has already made the change, which must not be refused for a quota
}

// Effects are the changes for which requests may wait on the leader.
type Effects struct {
	Opens   []rfs.InodeID // opens or caches changed
	Left    []Opener      // sessions that stopped using a file
	Waits   []RequestID   // lock waits granted or gone
	Ended   []rfs.SessionID
	Streams []rfs.InodeID // accounts whose streams have new changes
	Intents []uint64      // that were added or finished
	Stubs   []rfs.InodeID // whose tops may have to inherit something new
	Ways    []rfs.InodeID // directories that have moved, or have other settings
	Groups  bool          // the table of groups, or what the group follows, changed
	Mapped  bool          // the cluster map changed
	Queued  bool          // there is new work for the cleaner
}

func (t *Tx) fail(err error) {
	if t.Err == nil {
		t.Err = err
	}
}

// newTx returns a Tx that writes to a half of the store through b. It has room for a number of keys.
func newTx(b *pebble.Batch, half byte, keys int) *Tx {
	return &Tx{Batch: b, reader: reader{r: b, half: half, changes: newChanges(b, keys)}}
}

// close releases a Tx that is not staged.
func (t *Tx) close() {
	t.changes.unpin()
	_ = t.Batch.Close() // it fails only the second time
}

// end puts all changes into Batch, and returns Err.
func (t *Tx) end() error {
	t.fail(t.changes.flush())
	return t.Err
}

// set keeps v, which must not be changed afterwards.
func (t *Tx) set(k key, v []byte) {
	if v == nil {
		v = []byte{}
	}
	t.change(k, v)
}

func (t *Tx) del(k key) { t.change(k, nil) }

func (t *Tx) change(k key, v []byte) {
	if t.versions != nil && hasVersions(k[1]) {
		t.versions.saveKey(t, k.clone(), v)
	}
	if t.Err == nil {
		t.changes.put(k, v)
	}
}

func (t *Tx) read(k key) []byte {
	v, err := t.get(k)
	t.fail(err)
	return v
}

func (t *Tx) readNode(ino rfs.InodeID) *Inode {
	n, err := t.node(ino)
	t.fail(err)
	return n
}

func (t *Tx) readAnyNode(ino rfs.InodeID) *Inode {
	n, err := t.anyNode(ino)
	t.fail(err)
	return n
}

func (t *Tx) findEntry(dir rfs.InodeID, name []byte) entryPos {
	p, err := t.find(dir, name)
	t.fail(err)
	return p
}

// putNode stores n as changed by this command.
func (t *Tx) putNode(n *Inode) {
	t.saveVersion(n)
	t.voidAbove(n)
	if t.index > 0 {
		n.Change = t.index
	}
	if t.accounts != nil {
		t.accounts.count(t, n)
	}
	if t.damage != nil {
		t.damage.settle(t, n)
	}
	if t.session != 0 {
		t.noteUse(n)
	}
	t.putQuietly(n)
}

// putQuietly stores n and leaves Attr.Change as it is, so that clients keep their cached attributes.
func (t *Tx) putQuietly(n *Inode) {
	if n.isStub() {
		t.effects.Stubs = append(t.effects.Stubs, n.Inode)
		t.listStub(n)
	}
	if !t.changes.drafts.dir.stores(n) {
		t.set(keyOf(t.half, kInode).ino(n.Inode), n.encode())
	}
}

func (t *Tx) putMembers(m *Membership) {
	b, err := json.Marshal(m)
	t.fail(err)
	t.set(keyOf(t.half, kMembers), b)
}

func (t *Tx) putApplied(index, term uint64) {
	v := binary.BigEndian.AppendUint64(nil, index)
	t.set(keyOf(t.half, kApplied), binary.BigEndian.AppendUint64(v, term))
}

// Get returns the value of a key in a store, nil if there is none.
func Get(r pebble.Reader, k []byte) ([]byte, error) {
	return reader{r: r}.get(k)
}
