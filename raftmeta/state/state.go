package state

import (
	"github.com/cockroachdb/pebble/v2"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/route"
)

// Machine is the state machine. Apply is a pure step: its changes and its answer follow from the state and the command
// alone. It has no clock, no randomness and no goroutine, so that replicas which applied the same commands store the
// same bytes.
//
// Machine dispatches to parts. Each owns some kinds of keys (see the package doc) and their mirror in memory, and
// calls only parts on lines below its own. They share the store and its lock, since one batch changes them together.
//
//	borders    *          carries out the intents of other groups, and finishes its own
//	undelete              takes names out of the trash, and brings the settings of directories back
//	stock      I Y        files that a stage-in may clone, by their hashes
//	publisher  L          makes files appear whole
//	aging      A          rules that purge old files
//	snapshots             makes and removes snapshots
//	clones                shares bytes between files
//	jobs       j k z      spaces of jobs
//	rates      8          what `rfs job limit` allows jobs and users
//	names      i d x t    inodes, entries, extended attributes, truncations; { }: lost writes, and replaced files
//	intents    4 5 + /    what other groups have to do for this one; the names of their directories
//	trash      B T E D K  removed names, and the clock by which they and all files get old
//	streams    S y        changes for programs that watch
//	lineage    N 6        the name of each inode, the directories above it, and what tops inherit
//	pauses     P          keeps writers from what is to be snapshotted or cloned
//	damage     #          files that have lost bytes; each change of an inode passes here
//	hashes     m J        recorded hashes; each change of an inode passes here
//	versions   V W        old values of keys, for snapshots; each change of a key passes here
//	extents    X          the bytes of files that lie in sealed objects
//	packs      p b        which packs have files, and how full they are
//	objects    O Q 0 1 2  references to sealed objects
//	catalog    H          the snapshots of each account
//	policies   Z          the admin's bounds and protection of each account
//	accounts   u U w g h  quotas and reservations; 7: their parts in other groups
//	answers    a r        each command takes effect once
//	fileLocks  l          flock and POSIX locks
//	grants     o v        open files, cache modes, delegations; on the leader, claims
//	lapses                what happened to the files of expired sessions; in memory only
//	shrunk                when files were last truncated; in memory only
//	sessions   s n e f    sessions, their inode numbers, their ends
//	queue      q c        removed inodes whose shards are still to be deleted
//	cluster    M C G 3 !  map, counters, replicas, groups
//
// The exported methods of the parts take the lock, and answer as of one applied index, unless they are a part of an
// Update.
type Machine struct {
	store
	cluster
	queue
	sessions
	lapses
	shrunk shrunk
	grants
	fileLocks
	answers
	accounts
	policies policies
	catalog  catalog
	objects  objects
	packs
	extents  extents
	versions versions
	hashes   hashes
	damage   damage
	pauses
	lineage
	streams
	trash
	intents intents
	names
	jobs
	clones    clones
	snapshots snapshots
	aging
	publisher publisher
	stock     stock
	undelete  undelete
	borders   borders
}

// New returns a state machine on a store. It is empty until OpenHalf.
func New(db *pebble.DB) *Machine {
	s := &Machine{store: store{staged: staged{db: db}, half: HalfA}}
	s.staged.written.L = &s.staged.mu
	st, c, q, ss, g := &s.store, &s.cluster, &s.queue, &s.sessions, &s.grants
	s.cluster = cluster{store: st}
	s.queue = queue{store: st, cluster: c}
	s.sessions = sessions{store: st, cluster: c, queue: q}
	s.shrunk.store = st
	s.lapses = lapses{store: st, sessions: ss}
	s.grants = grants{store: st, cluster: c, sessions: ss, lapses: &s.lapses}
	s.fileLocks = fileLocks{store: st, cluster: c, sessions: ss, lapses: &s.lapses, grants: g}
	s.answers = answers{store: st, sessions: ss, fileLocks: &s.fileLocks}
	s.accounts = accounts{store: st, cluster: c, sessions: ss, grants: g}
	s.catalog = catalog{store: st, policies: &s.policies}
	s.objects = objects{store: st, cluster: c, catalog: &s.catalog}
	s.packs = packs{store: st, cluster: c, queue: q, grants: g, objects: &s.objects}
	s.extents = extents{cluster: c, queue: q, grants: g, objects: &s.objects, packs: &s.packs}
	s.versions = versions{catalog: &s.catalog, extents: &s.extents}
	s.pauses = pauses{store: st, grants: g}
	s.lineage = lineage{store: st}
	s.streams = streams{store: st, cluster: c, policies: &s.policies, lineage: &s.lineage}
	s.trash = trash{store: st, cluster: &s.cluster, lineage: &s.lineage, catalog: &s.catalog}
	s.intents = intents{store: st, cluster: c}
	s.names = names{
		cluster: c, queue: q, sessions: ss, grants: g, fileLocks: &s.fileLocks, accounts: &s.accounts, packs: &s.packs, shrunk: &s.shrunk,
		streams: &s.streams, trash: &s.trash, catalog: &s.catalog, extents: &s.extents, intents: &s.intents,
	}
	s.names.unsynced.cluster, s.names.fallbacks.names = c, &s.names
	s.damage.cluster, s.damage.catalog, s.damage.unsynced = c, &s.catalog, &s.names.unsynced
	s.jobs = jobs{store: st, cluster: c, sessions: ss, grants: g, accounts: &s.accounts, names: &s.names}
	s.undelete = undelete{
		cluster: c, grants: g, accounts: &s.accounts, streams: &s.streams, trash: &s.trash, names: &s.names,
		catalog: &s.catalog, aging: &s.aging, stock: &s.stock,
	}
	s.clones = clones{grants: g, catalog: &s.catalog, extents: &s.extents, pauses: &s.pauses, streams: &s.streams}
	s.clones.unsynced = &s.names.unsynced
	s.snapshots = snapshots{cluster: c, policies: &s.policies, accounts: &s.accounts, lineage: &s.lineage, catalog: &s.catalog, pauses: &s.pauses}
	s.aging = aging{store: st, grants: g, trash: &s.trash, names: &s.names, jobs: &s.jobs}
	s.publisher = publisher{cluster: c, grants: g, accounts: &s.accounts, packs: &s.packs, streams: &s.streams, trash: &s.trash, names: &s.names}
	s.stock = stock{store: st, cluster: c, grants: g, accounts: &s.accounts, packs: &s.packs, streams: &s.streams, trash: &s.trash, names: &s.names, clones: &s.clones, aging: &s.aging}
	s.borders = borders{cluster: c, grants: g, accounts: &s.accounts, intents: &s.intents, names: &s.names, jobs: &s.jobs, undelete: &s.undelete}
	return s
}

// OpenHalf loads the state from one half of the store. All staged batches must have been written.
func (s *Machine) OpenHalf(half byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.half = half
	r := reader{r: s.staged.db, half: half}
	for _, load := range []func(reader) error{
		s.store.load, s.cluster.load, s.queue.load, s.sessions.load, s.lapses.load, s.shrunk.load, s.grants.load, s.fileLocks.load,
		s.answers.load, s.accounts.load, s.packs.load, s.lineage.load, s.streams.load, s.trash.load, s.jobs.load, s.aging.load,
		s.policies.load, s.catalog.load, s.objects.load, s.pauses.load, s.publisher.load, s.hashes.load, s.stock.load,
		s.intents.load, s.names.unsynced.load, s.names.fallbacks.load, s.damage.load,
	} {
		if err := load(r); err != nil {
			return err
		}
	}
	return nil
}

// InitialState writes the state of a new cluster. Replicas of all releases write the same bytes.
func InitialState(b *pebble.Batch, half byte, cluster rfs.UUID, version placement.Version, members []attr.Member, made int64) error {
	return initialState(b, half, cluster, version, members, made, nil)
}

// initialState is InitialState for any group. self is nil for the first.
func initialState(b *pebble.Batch, half byte, cluster rfs.UUID, version placement.Version, members []attr.Member, made int64, self *grouppb.Self) error {
	ms := Membership{Cluster: cluster, Members: members}
	c := counters{NextInode: uint64(rfs.RootInode) + 1, NextSession: 1, NextPurge: 1, nextEnded: 1, Inodes: 1, NextMember: 1, Made: made}
	for _, m := range members {
		ms.Voters, c.NextMember = append(ms.Voters, m.ID), max(c.NextMember, m.ID+1)
	}
	t := newTx(b, half, 0)
	if self != nil {
		c.NextInode = uint64(self.GetBlocks()[0]) * route.BlockSize
		t.setMessage(keyOf(half, kSelf), self)
	}
	root := &Inode{Attr: attr.Attr{
		Inode: rfs.RootInode, Mode: attr.TypeDir | 0o755, Nlink: 2, Parent: rfs.RootInode,
		Atime: made, Mtime: made, Ctime: made, Btime: made, Change: attr.InitIndex,
	}}
	t.putNode(root)
	t.set(keyOf(half, kCounter), c.encode())
	t.set(keyOf(half, kMap), codec.EncodeMap(&placement.Map{ClusterID: cluster, Version: version, Epoch: 1}))
	t.putMembers(&ms)
	t.putApplied(attr.InitIndex, attr.InitTerm)
	return t.end()
}

// EmptyState writes the state of a replica that joins a cluster. A snapshot will replace it.
func EmptyState(b *pebble.Batch, half byte, cluster rfs.UUID) error {
	t := newTx(b, half, 0)
	t.putMembers(&Membership{Cluster: cluster})
	t.set(keyOf(half, kCounter), (&counters{}).encode())
	t.set(keyOf(half, kMap), codec.EncodeMap(&placement.Map{}))
	t.putApplied(0, 0)
	return t.end()
}

// Update calls f to change the state, and commits the changes with the given applied index and term. The lock is held
// during f, so f may call only the methods that are meant for use within Update.
func (s *Machine) Update(index, term uint64, f func(t *Tx) error) (Effects, error) {
	effects, err := s.Stage(index, term, f)
	if err != nil {
		return effects, err
	}
	return effects, s.Write(commitUnsynced)
}

// commitUnsynced needs no sync because the Raft log is synced. After a crash it is applied again from the stored index.
func commitUnsynced(b *pebble.Batch) error { return b.Commit(pebble.NoSync) }

// Stage is Update without the commit. Readers see the changes at once. The caller must see to it that Write is called
// soon, because views and later batches may wait for that.
func (s *Machine) Stage(index, term uint64, f func(t *Tx) error) (Effects, error) {
	s.mu.Lock()
	defer s.mu.Unlock() // also runs if the store terminates this goroutine
	t := s.begin()
	if err := f(t); err != nil {
		t.close() // discard all changes
		return Effects{}, err
	}
	err := s.stage(t, index, term)
	return t.effects, err
}

// begin opens a batch. The caller holds mu until it is staged.
func (s *Machine) begin() *Tx {
	t := newTx(s.staged.db.NewIndexedBatch(), s.half, min(s.keys+s.keys/8, joinKeys))
	t.r, t.cache = &txSource{staged: &s.staged, changes: t.changes}, s.cache
	t.accounts, t.grants, t.hashes, t.damage = &s.accounts, &s.grants, &s.hashes, &s.damage
	return t
}

// dropEnded forgets what a command has left empty. That cannot wait for stage: replicas cut the log into different
// batches, and the next command must find the same on all.
func (s *Machine) dropEnded(t *Tx) {
	s.accounts.dropEnded(t)
	s.trash.dropEnded()
	s.catalog.dropEnded()
}

// stage adds the applied index to the batch, and makes it a part of the state.
func (s *Machine) stage(t *Tx, index, term uint64) error {
	s.answers.flush(t)
	s.accounts.flush(t)
	s.streams.flush(t)
	s.trash.flush(t)
	s.catalog.flush(t)
	s.cluster.flush(t)
	t.putApplied(index, term)
	if !t.Batch.Empty() {
		t.fail(t.changes.flush())
	}
	if t.Err != nil {
		t.close()
		return t.Err
	}
	if t.Batch.Empty() {
		_ = t.Batch.Close() // it fails only the second time
		t.changes.batch = nil
	}
	s.staged.add(t.changes)
	s.cache.put(t.changes.list...)
	s.index, s.term, s.keys = index, term, len(t.changes.list)
	return nil
}
