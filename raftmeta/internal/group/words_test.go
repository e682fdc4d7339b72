package group

import (
	"encoding/json"
	"errors"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3/raftpb"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// words is a tiny Machine: a list of words. A command appends its data, and is answered with the length of the list.
type words struct {
	db *pebble.DB

	mu  sync.Mutex
	now wordsState
}

// wordsState is the value of the machine's only key.
type wordsState struct {
	Applied
	Learners []uint64
	Words    []string
}

// idOf returns the request of a word.
func idOf(word string) RequestID { return RequestID{Seq: uint64(codec.Checksum([]byte(word)))} }

func (s *wordsState) put(w pebble.Writer, half byte) error {
	v, err := json.Marshal(s)
	return errors.Join(err, w.Set([]byte{half, 'w'}, v, pebble.NoSync))
}

func (*words) Init(b *pebble.Batch, half byte, m *metapb.Init) error {
	s := wordsState{Applied: Applied{Index: attr.InitIndex, Term: attr.InitTerm, Cluster: attr.UUIDFrom(m.GetCluster()), Members: attr.MembersFromPB(m.GetMembers())}}
	for _, x := range s.Members {
		s.Voters, s.NextMember = append(s.Voters, x.ID), x.ID+1
	}
	return s.put(b, half)
}

func (*words) InitEmpty(b *pebble.Batch, half byte, cluster rfs.UUID) error {
	return (&wordsState{Applied: Applied{Cluster: cluster}}).put(b, half)
}

func (w *words) Open(half byte) error {
	var s wordsState
	v, err := get(w.db, []byte{half, 'w'})
	err = errors.Join(err, json.Unmarshal(v, &s))
	s.Half = half
	w.mu.Lock()
	defer w.mu.Unlock()
	w.now = s
	return err
}

func (*words) Decode(data []byte) (any, int, error) {
	if string(data) == "from a later release" {
		return nil, 0, attr.ErrTooOld
	}
	return string(data), 1, nil
}

func (w *words) Apply(entries []Entry, _ func()) (answers []Answer, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := &w.now
	for _, e := range entries {
		s.Index, s.Term = e.Index, e.Term
		if word, ok := e.Command.(string); ok {
			s.Words = append(s.Words, word)
			answers = append(answers, Answer{idOf(word), &metapb.Response{Offset: int64(len(s.Words))}})
		}
		if c := e.Change; c != nil {
			s.Voters, s.Learners = c.Conf.GetVoters(), c.Conf.GetLearners()
			s.Members = slices.DeleteFunc(slices.Concat(s.Members, c.Added), func(m attr.Member) bool { return slices.Contains(c.Removed, m.ID) })
			for i, m := range s.Members {
				s.Members[i].Learner, s.NextMember = slices.Contains(s.Learners, m.ID), max(s.NextMember, m.ID+1)
			}
		}
	}
	return answers, s.put(w.db, s.Half)
}

func (*words) Prefetch([]Entry)                      {}
func (*words) Write(func(*pebble.Batch) error) error { return nil }

func (w *words) state() wordsState {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.now
}

func (w *words) Applied() Applied { return w.state().Applied }
func (w *words) View() View       { return state.ViewOf(w.db.NewSnapshot(), w.state().Half) }

func (w *words) ConfState() *raftpb.ConfState {
	s := w.state()
	return &raftpb.ConfState{Voters: s.Voters, Learners: s.Learners}
}
