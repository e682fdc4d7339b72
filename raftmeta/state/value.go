package state

import (
	"encoding/binary"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
)

// encodeNumbers returns a value that consists of 64-bit numbers.
func encodeNumbers[T ~int64 | ~uint64](numbers ...T) []byte {
	e := codec.NewEncoder(1 + 8*len(numbers))
	for _, v := range numbers {
		e.U64(uint64(v))
	}
	return e
}

// setMessage stores a value that is a message.
func (t *Tx) setMessage(k key, m proto.Message) {
	b, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(codec.NewEncoder(64), m)
	t.fail(err)
	t.set(k, b)
}

func decodeMessage(v []byte, m proto.Message) error {
	d := codec.NewDecoder(v)
	d.Check(proto.Unmarshal(d.Rest(), m) == nil)
	return d.End(string(proto.MessageName(m)))
}

// message reads the value of a key into m, and reports whether there is one.
func (r reader) message(k key, m proto.Message) (bool, error) {
	v, err := r.get(k)
	if v == nil || err != nil {
		return false, err
	}
	return true, decodeMessage(v, m)
}

// clonesOf returns copies of the messages of a mirror, in the order of their keys.
func clonesOf[M proto.Message](mirror map[rfs.InodeID]M) (all []M) {
	for _, id := range slices.Sorted(maps.Keys(mirror)) {
		all = append(all, proto.CloneOf(mirror[id]))
	}
	return all
}

// Inode is an inode as it is stored: its attributes, and facts that only the state machine needs.
type Inode struct {
	attr.Attr
	written bool // a client may have sent bytes of it to targets: there may be shards
	unnamed bool // was made without a name, and has had none yet
	plain   bool // never had an extended attribute
	target  string
	counted counted // what the accounts count for the stored inode
	packed  packed  // what its pack counts for it
	// reach is 1 plus the number of leading stripes that may ever have had bytes on targets. It is 0 if that number is
	// unknown or above nearStripes, or if the file was truncated. Otherwise it never decreases.
	reach uint8
	// replaced says that a rename has replaced the file, which is only kept for programs that are about to open it. It
	// counts for no quota.
	replaced bool
	ext      extension
	role     role // of a directory in a cluster with several groups
}

// The deletion of a file with at most nearStripes stripes is sent only to the targets of those stripes. For a longer
// file it is sent to all targets.
const nearStripes = 16

// reaches notes that targets may have bytes of the given number of leading stripes, or of any stripe if it is nil.
func (n *Inode) reaches(stripes *uint32) {
	if stripes == nil || *stripes > nearStripes {
		n.reach = 0
	} else if n.reach > 0 {
		n.reach = max(n.reach, uint8(*stripes)+1)
	}
}

// hasNoShards reports whether n is a file of which no writer has reported shards under its own number.
func (n *Inode) hasNoShards() bool { return n.IsRegular() && n.reach == 1 && n.Shared.Version == 0 }

const inodeFixed, filledSize = 96, 17

func (n *Inode) encode() []byte {
	e := n.begin(inodeFixed + filledSize + 40*len(n.Trims) + len(n.target))
	e.U8(codec.Bit(n.written) | codec.Bit(n.unnamed)<<1 | codec.Bit(n.plain)<<2 | codec.Bit(n.ACL)<<3 | codec.Bit(n.Holes > 0)<<4 | codec.Bit(n.Account > 0)<<5 | codec.Bit(n.reach > 0 || n.replaced)<<6 | codec.Bit(n.Place.Pack > 0)<<7)
	e.U8(n.Layout.K)
	e.U8(n.Layout.M)
	for _, v := range [...]uint32{n.Mode, n.Nlink, n.UID, n.GID, n.Rdev} {
		e.U32(v)
	}
	for _, v := range [...]int64{n.Size, n.Atime, n.Mtime, n.Ctime, n.Btime, int64(n.Parent), int64(n.Change)} {
		e.I64(v)
	}
	e.U16(uint16(n.Layout.Pool))
	e.U16(uint16(len(n.Trims)))
	e.U32(uint32(n.Layout.Start))
	e.U32(n.Layout.Unit)
	e.U32(n.Layout.Cell)
	for _, t := range n.Trims {
		e.I64(t.Size)
		e.Tag(t.Tag)
		e.U64(uint64(codec.Bit(t.Swept) | codec.Bit(t.End > 0)<<1))
		if t.End > 0 {
			e.I64(t.End)
		}
	}
	if n.Holes > 0 {
		e.I64(n.Holes)
	}
	if n.Account > 0 {
		e.U64(uint64(n.Account))
	}
	if n.reach > 0 || n.replaced {
		e.U8(n.reach | codec.Bit(n.replaced)<<7)
	}
	if n.Place.Pack > 0 {
		e.U64(uint64(n.Place.Pack))
		e.U32(uint32(n.Place.Start))
		e.I64(n.Place.Off)
	}
	if n.Filled != (attr.Filled{}) { // only regular files have this, and they have no link target
		e.I64(n.Filled.End)
		e.I64(n.Filled.Last)
		e.U8(codec.Bit(n.Filled.Doubt) | codec.Bit(n.Filled.Gaps)<<1)
		if n.Filled.Unsure > 0 {
			e.I64(n.Filled.Unsure)
		}
	}
	return append(n.appendRole(e), n.target...)
}

func decodeNode(ino rfs.InodeID, b []byte) (*Inode, error) {
	n := new(Inode)
	return n, n.decode(ino, b)
}

// decode decodes b into n, overwriting all fields.
func (n *Inode) decode(ino rfs.InodeID, b []byte) error {
	*n = Inode{Attr: attr.Attr{Inode: ino}}
	d := codec.BareDecoder(b)
	n.decodeExtension(d)
	f := d.U8()
	n.written, n.unnamed, n.plain, n.ACL = f&1 != 0, f&2 != 0, f&4 != 0, f&8 != 0
	n.Layout.K, n.Layout.M = d.U8(), d.U8()
	for _, p := range [...]*uint32{&n.Mode, &n.Nlink, &n.UID, &n.GID, &n.Rdev} {
		*p = d.U32()
	}
	for _, p := range [...]*int64{&n.Size, &n.Atime, &n.Mtime, &n.Ctime, &n.Btime} {
		*p = d.I64()
	}
	n.Parent, n.Change = rfs.InodeID(d.U64()), d.U64()
	n.Layout.Pool = rfs.PoolID(d.U16())
	trims := int(d.U16())
	n.Layout.Start, n.Layout.Unit, n.Layout.Cell = rfs.SlotID(d.U32()), d.U32(), d.U32()
	for i := 0; i < trims && d.OK(); i++ {
		t := attr.Trim{Size: d.I64(), Tag: d.Tag()}
		f := d.U64()
		if t.Swept = f&1 != 0; f&2 != 0 {
			t.End = d.I64()
			d.Check(t.End > 0)
		}
		n.Trims = append(n.Trims, t)
	}
	if f&16 != 0 {
		n.Holes = d.I64()
		d.Check(n.Holes > 0)
	}
	if f&32 != 0 {
		n.Account = rfs.InodeID(d.U64())
		d.Check(n.Account > 0)
	}
	if f&64 != 0 {
		b := d.U8()
		n.reach, n.replaced = b&127, b&128 != 0
		d.Check(b > 0)
	}
	if f&128 != 0 {
		n.Place = attr.Place{Pack: rfs.InodeID(d.U64()), Start: rfs.SlotID(d.U32()), Off: d.I64()}
		d.Check(n.Place.Pack > 0)
	}
	n.packed = n.inPack()
	if rest := d.Rest(); n.IsRegular() && (len(rest) == filledSize || len(rest) == filledSize+8) {
		le, flags, more := binary.LittleEndian, rest[16], rest[filledSize:]
		n.Filled = attr.Filled{End: int64(le.Uint64(rest)), Last: int64(le.Uint64(rest[8:])), Doubt: flags&1 != 0, Gaps: flags&2 != 0}
		if len(more) > 0 {
			n.Filled.Unsure = int64(le.Uint64(more))
		}
		d.Check(n.Filled != attr.Filled{} && flags <= 3 && (len(more) == 0 || n.Filled.Unsure > 0))
	} else if n.IsDir() && len(rest) > 0 {
		d.Check(n.decodeRole(rest))
	} else {
		n.target = string(rest)
	}
	n.counted = counted{n.Accounts(), n.Counts()}
	if d.End("") != nil { // the name for the error is only built when it is needed
		return d.End("inode " + ino.String())
	}
	return nil
}

// dirent is the value of an entry.
type dirent struct {
	typ   uint8 // st_mode >> 12; 0: a placeholder
	more  bool  // the next cookie of the same hash has been used
	inode rfs.InodeID
	name  []byte
}

func (x *dirent) encode() []byte {
	e := codec.NewEncoder(10 + len(x.name))
	e.U8(x.typ | codec.Bit(x.more)<<7)
	e.U64(uint64(x.inode))
	return append(e, x.name...)
}

func decodeDirent(b []byte) (dirent, error) {
	d := codec.NewDecoder(b)
	f := d.U8()
	x := dirent{typ: f &^ 0x80, more: f&0x80 != 0, inode: rfs.InodeID(d.U64())}
	x.name = d.Rest()
	return x, d.End("directory entry")
}

// open counts one session's opens of a file. It also represents a delegation.
type open struct {
	readers, writers uint32
	cache            attr.CacheMode
	grant            uint64 // Raft index at which cache was granted
	idle             bool   // the session has given the file up, and asks before it uses it again
	heir             bool   // the session is about to take a dead writer's place (adopt.go); from cluster version 9 on
	counted          stance // what the inode's tally currently counts for this open
}

// add counts one more opening.
func (o *open) add(mode attr.OpenMode) {
	if mode&attr.OpenRead != 0 {
		o.readers++
	}
	if mode&attr.OpenWrite != 0 {
		o.writers++
	}
}

func (o *open) encode() []byte {
	e := codec.NewEncoder(18)
	e.U8(uint8(o.cache) | codec.Bit(o.heir)<<6 | codec.Bit(o.idle)<<7)
	e.U32(o.readers)
	e.U32(o.writers)
	e.U64(o.grant)
	return e
}

func decodeOpen(b []byte) (*open, error) {
	d := codec.NewDecoder(b)
	f := d.U8()
	o := &open{cache: attr.CacheMode(f &^ 0xc0), heir: f&0x40 != 0, idle: f&0x80 != 0}
	o.readers, o.writers, o.grant = d.U32(), d.U32(), d.U64()
	if o.cache > attr.CacheNames {
		return o, codec.ErrValue
	}
	return o, d.End("open file")
}

// session is a session as it is stored.
type session struct {
	nonce    uint64
	name     string
	opens    map[rfs.InodeID]struct{} // rebuilt from the opens
	locks    map[rfs.InodeID]struct{} // files that it has locked or waits to lock, or nil; rebuilt from the locks
	holdings holdings                 // counts the opens of a live session
	numbers  []attr.InodeRange        // reserved for new inodes, under keys of their own
	died     bool                     // the session expired or was evicted, rather than closed
}

func (s *session) encode() []byte {
	e := codec.NewEncoder(9 + len(s.name))
	e.U64(s.nonce)
	return append(e, s.name...)
}

func decodeSession(b []byte) (*session, error) {
	d := codec.NewDecoder(b)
	s := &session{nonce: d.U64(), opens: map[rfs.InodeID]struct{}{}}
	s.name = string(d.Rest())
	return s, d.End("session")
}

// asker is a sender of commands (its nonce is the key), with the answers that it has not acknowledged.
type asker struct {
	session rfs.SessionID     // 0: none, or ended
	low     uint64            // answers with lower sequence numbers are not kept
	last    uint64            // Raft index of its last command
	results map[uint64][]byte // by sequence; each is stored under a key of its own
}

func (a *asker) encode() []byte {
	e := codec.NewEncoder(21)
	e.U32(uint32(a.session))
	e.U64(a.low)
	e.U64(a.last)
	return e
}

func decodeAsker(b []byte) (*asker, error) {
	d := codec.NewDecoder(b)
	a := &asker{session: rfs.SessionID(d.U32()), results: map[uint64][]byte{}}
	a.low, a.last = d.U64(), d.U64()
	return a, d.End("asker")
}

// A PurgeCursor is how far a target has come in the queue of removed inodes.
type PurgeCursor struct {
	At      uint64 // the last queue entry that the target has processed
	Returns uint32 // how often it was registered again
}

func (c PurgeCursor) encode() []byte {
	b := binary.BigEndian.AppendUint64(nil, c.At)
	if c.Returns > 0 {
		b = binary.BigEndian.AppendUint32(b, c.Returns)
	}
	return b
}

func decodePurgeCursor(b []byte) (c PurgeCursor, err error) {
	if len(b) != 8 && len(b) != 12 {
		return c, codec.ErrValue
	}
	c.At = binary.BigEndian.Uint64(b)
	if len(b) == 12 {
		c.Returns = binary.BigEndian.Uint32(b[8:])
	}
	return c, nil
}

// Purge is an inode whose shards are to be deleted.
type Purge struct {
	Inode  rfs.InodeID
	Layout rfs.Layout // K 0: a range of Unit inode numbers, from inode on, whose files the service never heard of
	// Stripes is the number of leading stripes that may have shards on targets. 0 means that any stripe may.
	Stripes uint8
	// epochs is the sum of the epochs that the slots of these stripes had when the inode was queued.
	epochs uint64
}

// Slots returns the slots in which there can be shards of the inode, or nil if that may be any.
func (p *Purge) Slots(m *placement.Map) []placement.Slot {
	pool := m.Pool(p.Layout.Pool)
	if p.Stripes == 0 || pool == nil {
		return nil
	}
	return pool.SlotsOf(p.Layout, 0, int64(p.Stripes)*p.Layout.StripeSize())
}

// epochsIn returns the sum of the epochs of the inode's slots in m. The sum rises whenever one of the slots changes.
func (p *Purge) epochsIn(m *placement.Map) (sum uint64) {
	for _, s := range p.Slots(m) {
		sum += uint64(s.Epoch)
	}
	return sum
}

func (p *Purge) encode() []byte {
	e := codec.NewEncoder(34)
	e.U64(uint64(p.Inode))
	e.Layout(p.Layout)
	if p.Stripes > 0 {
		e.U8(p.Stripes)
		e.U64(p.epochs)
	}
	return e
}

func decodePurge(b []byte) (Purge, error) {
	d := codec.NewDecoder(b)
	p := Purge{Inode: rfs.InodeID(d.U64()), Layout: d.Layout()}
	if d.More() {
		p.Stripes, p.epochs = d.U8(), d.U64()
		d.Check(p.Stripes > 0)
	}
	return p, d.End("removed inode")
}

// truncation records a truncation that the requesting session is still carrying out.
type truncation struct {
	session rfs.SessionID
	size    int64
	layout  rfs.Layout
	end     int64 // attr.Trim.End
}

func (t *truncation) encode() []byte {
	e := codec.NewEncoder(37)
	e.U32(uint32(t.session))
	e.I64(t.size)
	e.Layout(t.layout)
	if t.end > 0 {
		e.I64(t.end)
	}
	return e
}

func decodeTruncation(b []byte) (truncation, error) {
	d := codec.NewDecoder(b)
	t := truncation{session: rfs.SessionID(d.U32()), size: d.I64(), layout: d.Layout()}
	if d.More() {
		t.end = d.I64()
		d.Check(t.end > 0)
	}
	return t, d.End("truncation")
}

// counters are the numbers that the state machine hands out, each once.
type counters struct {
	NextInode   uint64
	NextSession uint32
	NextPurge   uint64
	nextEnded   uint32
	Inodes      uint64
	NextMember  uint64
	Made        int64
	Clock       uint64 // the highest reading of a writer's hybrid clock
}

func (c *counters) encode() []byte {
	e := codec.NewEncoder(57)
	e.U64(c.NextInode)
	e.U32(c.NextSession)
	e.U64(c.NextPurge)
	e.U32(c.nextEnded)
	e.U64(c.Inodes)
	e.U64(c.NextMember)
	e.I64(c.Made)
	e.U64(c.Clock)
	return e
}

func decodeCounters(b []byte) (c counters, err error) {
	d := codec.NewDecoder(b)
	c.NextInode, c.NextSession, c.NextPurge = d.U64(), d.U32(), d.U64()
	c.nextEnded, c.Inodes, c.NextMember, c.Made = d.U32(), d.U64(), d.U64(), d.I64()
	if d.More() { // older versions did not store Clock
		c.Clock = d.U64()
	}
	return c, d.End("counters")
}
