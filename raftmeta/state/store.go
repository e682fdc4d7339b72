package state

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
)

// reader reads keys of one half: of the database, a snapshot or a batch.
type reader struct {
	r     pebble.Reader
	half  byte
	cache *cache // nil: none, as of a snapshot, which may be older
}

// get returns the value, which must not be changed, or nil if there is none.
func (r reader) get(k key) ([]byte, error) {
	if v, ok := r.cache.get(k); ok {
		return v, nil
	}
	v, closer, err := r.r.Get(k)
	if errors.Is(err, pebble.ErrNotFound) {
		r.cache.put(k, nil)
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("metadata state: %w", err)
	}
	defer closer.Close()
	v = append(make([]byte, 0, len(v)), v...)
	r.cache.put(k, v)
	return v, nil
}

// scan calls f with each key under the prefix, from the one at start on, until
// f returns false. The slices are valid during the call; k is without half and kind.
func (r reader) scan(prefix, start key, f func(k, v []byte) (bool, error)) error {
	it, err := r.r.NewIter(&pebble.IterOptions{LowerBound: prefix, UpperBound: prefix.after()})
	if err != nil {
		return fmt.Errorf("metadata state: %w", err)
	}
	defer it.Close()
	if start == nil {
		start = prefix
	}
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

// node returns an inode, or nil if there is none.
func (r reader) node(ino rfs.InodeID) (*Inode, error) {
	v, err := r.get(keyOf(r.half, kInode).ino(ino))
	if v == nil || err != nil {
		return nil, err
	}
	return decodeNode(ino, v)
}

// place is where a name is in a directory, or would be.
type place struct {
	cookie uint64
	held   uint64 // the first held place before, where a new entry may go; 0: none
	ent    dirent // typ 0: the name is not there
}

// find looks a name up: it goes through the places of the name's hash.
func (r reader) find(dir rfs.InodeID, name []byte) (place, error) {
	var p place
	base := cookieOf(name)
	for n := range uint64(cookieNumbers) {
		p.cookie = base + n
		v, err := r.get(keyOf(r.half, kEntry).ino(dir).u64(p.cookie))
		if v == nil || err != nil {
			return p, err
		}
		x, err := decodeDirent(v)
		if err != nil {
			return p, err
		}
		if x.typ == 0 && p.held == 0 {
			p.held = p.cookie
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
	machine *Machine // nil outside commands
	reader
	Batch *pebble.Batch
	Err   error

	changes  changes
	index    uint64 // of the command
	now      int64
	told     bool                     // the session has already made the change, which must not be refused for a quota
	dirty    map[uint64]struct{}      // askers to write
	remap    bool                     // the map is to be written
	accounts map[rfs.InodeID]*account // of the machine
	cut      map[rfs.InodeID]int64    // of the machine
	owners   *owners                  // of the machine
	used     map[rfs.InodeID]struct{} // accounts to write
	session  rfs.SessionID            // of the command
	reserved map[reservation]struct{} // reservations to write
	effects  Effects
}

// Effects are the changes for which requests may wait on the leader.
type Effects struct {
	Opens  []rfs.InodeID // opens or caches changed
	Waits  []RequestID   // lock waits granted or gone
	Ended  []rfs.SessionID
	Mapped bool // the cluster map changed
	Queued bool // something for the cleaner
}

func (t *Tx) fail(err error) {
	if t.Err == nil {
		t.Err = err
	}
}

// newTx returns a Tx that writes to a half of the store through b.
func newTx(b *pebble.Batch, half byte, h *cache) *Tx {
	t := &Tx{Batch: b, changes: changes{b, map[string][]byte{}}}
	t.reader = reader{&t.changes, half, h}
	return t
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
	if t.Err == nil {
		t.changes.values[string(k)] = v
		t.cache.put(k, v)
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

func (t *Tx) findEntry(dir rfs.InodeID, name []byte) place {
	p, err := t.find(dir, name)
	t.fail(err)
	return p
}

// putNode stores n as changed by this command.
func (t *Tx) putNode(n *Inode) {
	if t.index > 0 {
		n.Change = t.index
	}
	t.count(n)
	t.set(keyOf(t.half, kInode).ino(n.Inode), n.encode())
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
