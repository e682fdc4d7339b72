package grant

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"rfs"
)

var update = flag.Bool("update", false, "write the outputs of the transcripts in testdata anew")

// TestTranscripts runs the files in testdata. Each line is an event, and the indented lines below it are what the core
// does then. Sessions are letters. Objects are numbers, 1 unless the event names another.
func TestTranscripts(t *testing.T) {
	paths, _ := filepath.Glob("testdata/*.txt")
	if len(paths) == 0 {
		t.Fatal("no transcripts")
	}
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			want, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			got := play(t, string(want))
			if *update {
				if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
				return
			}
			g, w := strings.Split(got+"(end)", "\n"), strings.Split(string(want)+"(end)", "\n")
			for i := range min(len(g), len(w)) {
				if g[i] != w[i] {
					t.Fatalf("%s:%d: got %q, want %q", path, i+1, g[i], w[i])
				}
			}
		})
	}
}

// A world is a leader with the state that it reads, and the uses that wait in it.
type world struct {
	t        *testing.T
	out      strings.Builder
	now      time.Time
	leader   *Leader
	term     uint64
	sessions map[rfs.SessionID]uint64 // the last recall that each has seen
	users    map[rfs.InodeID][]rfs.SessionID
	uses     map[rfs.SessionID]*Use
	holder   holder
}

func (w *world) Users(ino rfs.InodeID) []rfs.SessionID { return w.users[ino] }

func (w *world) UserCount(ino rfs.InodeID) int { return len(w.users[ino]) }

func (w *world) Uses(id rfs.SessionID, ino rfs.InodeID) bool {
	return slices.Contains(w.users[ino], id)
}

func (w *world) UsedByAny(these map[rfs.SessionID]struct{}, ino rfs.InodeID) bool {
	return slices.ContainsFunc(w.users[ino], func(id rfs.SessionID) bool { _, ok := these[id]; return ok || !w.HasSession(id) })
}

func (w *world) HasSession(id rfs.SessionID) bool {
	_, ok := w.sessions[id]
	return ok
}

func play(t *testing.T, transcript string) string {
	w := &world{t: t, now: time.Unix(1e9, 0), sessions: map[rfs.SessionID]uint64{}, users: map[rfs.InodeID][]rfs.SessionID{}}
	w.elect()
	for line := range strings.Lines(transcript) {
		if strings.HasPrefix(line, "  ") {
			continue
		}
		w.out.WriteString(line)
		if words := strings.Fields(line); len(words) > 0 && words[0] != "#" {
			w.leader.Tick(w.now)
			w.handle(words[0], args{t, words[1:]})
			w.sayReady()
		}
	}
	return w.out.String()
}

func (w *world) elect() {
	w.leader, w.uses = NewLeader(w, w.term, maps.Keys(w.sessions)), map[rfs.SessionID]*Use{}
	w.term++
}

func (w *world) handle(event string, a args) {
	l, ino := w.leader, rfs.InodeID(a.number("object", 1))
	switch event {
	case "sleep":
		w.now = w.now.Add(a.duration(0))
	case "elect":
		w.elect()
	case "open": // the session begins if it is new, and uses the file
		if !w.HasSession(a.session()) {
			w.sessions[a.session()] = 0
			l.Opened(a.session())
			l.Poll(a.session(), 0, !a.has("never-asks"), 0)
		}
		w.users[ino] = append(w.users[ino], a.session())
	case "close":
		w.close(a.session(), ino)
	case "die":
		delete(w.sessions, a.session())
		w.close(a.session(), ino)
		l.Ended(a.session())
	case "recall":
		g := Grant{Holder: a.session(), Object: ino, Scope: Scope{Kind: Kind(a.index(1, kindNames))}, Number: a.number("granted", 0)}
		w.say("waits for %s", number(l.Recall(g, Mode(a.index(2, modeNames)), a.number("at", 0)).Number))
	case "poll":
		w.poll(a)
	case "applied":
		l.Applied(a.session(), ino, a.number("at", 0))
	case "answer": // to the last recall that the session has seen
		if a.has("keeps") {
			l.KeepsPages(a.session(), w.sessions[a.session()])
		}
		l.Answer(a.session(), w.sessions[a.session()], a.has("pages"))
	case "unanswered":
		var all []string
		for r, waited := range l.Unanswered {
			all = append(all, fmt.Sprintf("%c: %s, for %v", r.Holder, describe(r), waited))
		}
		for _, s := range slices.Sorted(slices.Values(all)) {
			w.say("%s", s)
		}
	case "begin":
		w.begin(a, ino)
	case "use":
		w.begin(a, ino)
		w.ask(a)
	case "ask":
		w.ask(a)
	case "give-up":
		l.End(w.uses[a.session()])
	case "resize":
		w.say("%d holders in the way", l.BeginResize(a.session(), ino, a.has("applied")))
	case "resized":
		l.EndResize(ino)
	case "no-pages":
		w.say("%v", l.NoPages(a.session(), ino))
	case "leases":
		w.sayLeases(ino)
	case "tries":
		w.handleTries(a)
	case "pause":
		w.handlePause(a)
	case "holder":
		w.handleHolder(a)
	case "conflicts":
		w.sayConflicts()
	default:
		w.t.Fatalf("unknown event %q", event)
	}
}

func (w *world) close(id rfs.SessionID, ino rfs.InodeID) {
	w.users[ino] = slices.DeleteFunc(w.users[ino], func(x rfs.SessionID) bool { return x == id })
	w.leader.Left(id, ino)
}

// poll fetches a session's recalls. With "lost" the answer does not arrive.
func (w *world) poll(a args) {
	id := a.session()
	recalls, alive := w.leader.Poll(id, w.sessions[id], !a.has("never-asks"), int(a.number("limit", 100)))
	if !alive {
		w.say("ended")
	}
	for _, r := range recalls {
		if w.say("%s", describe(r)); !a.has("lost") {
			w.sessions[id] = r.Number
		}
	}
}

func (w *world) begin(a args, ino rfs.InodeID) {
	spans := a.spans()
	u := &Use{More: spans[1:], Through: a.has("through"), Pages: a.has("pages"), Keep: a.has("keep"), Append: a.has("append"), Change: a.number("change", 0)}
	u.Grant = Grant{a.session(), ino, Scope{Kind: Range, Span: spans[0]}, Mode(a.index(1, modeNames)), a.number("returned", 0)}
	w.uses[u.Holder] = u
	if w.leader.Begin(u); u.Keep {
		w.say("may keep the pages")
	}
}

// ask takes a use as far as it gets, as a replica does.
func (w *world) ask(a args) {
	l, u := w.leader, w.uses[a.session()]
	for {
		for _, r := range u.Recalls {
			if l.Awaits(r.Holder, r.Number) {
				w.say("waits for %c", r.Holder)
				return
			}
		}
		if u.Clearing {
			w.say("clears the file, when its size is recovered")
		}
		if u.Clearing || len(u.Recalls) > 0 {
			l.Returned(u)
		}
		if lease, free := l.Ask(u, int64(a.number("size", 1000)), a.has("truncating")); free {
			l.End(u)
			w.sayLease(lease)
			return
		}
	}
}

func (w *world) say(format string, v ...any) { fmt.Fprintf(&w.out, "  "+format+"\n", v...) }

func (w *world) sayReady() {
	ready := w.leader.Ready()
	for _, id := range ready.Polls {
		w.say("wakes the poll of %c", id)
	}
	for _, n := range slices.Sorted(slices.Values(ready.Answered)) {
		w.say("%s is answered", number(n))
	}
}

func (w *world) sayLease(l Lease) {
	switch {
	case l.Number != 0:
		w.say("goes on with lease %s of %v", number(l.Number), l.Held)
	case l.Through != 0:
		w.say("goes on, and writes through for %v", l.Through)
	default:
		w.say("goes on")
	}
}

func (w *world) sayLeases(ino rfs.InodeID) {
	f := w.leader.files[ino]
	if f == nil {
		w.say("the file is forgotten")
		return
	}
	for _, g := range f.held {
		w.say("%c holds %v by %s", g.Holder, g.Span, number(g.Number))
	}
}

func (w *world) sayConflicts() {
	for k := range Kind(len(kinds)) {
		for _, held := range []Mode{Read, Write} {
			if k.Conflicts(held, Write) {
				w.say("%-5s %-5s ends when another session reads: %-5v replicated: %v", kindNames[k], modeNames[held], k.Conflicts(held, Read), k.Replicated())
			}
		}
	}
}

var (
	kindNames = []string{File: "file", Range: "range", Size: "size", Names: "names", Locks: "locks", Writes: "writes", Pages: "pages"}
	modeNames = []string{None: "none", Read: "read", Write: "write"}
)

// number shows the term and the counter.
func number(n uint64) string { return fmt.Sprintf("#%d.%d", n>>32, uint32(n)) }

func describe(r Recall) string {
	s := fmt.Sprintf("%s: %s of %v down to %s", number(r.Number), kindNames[r.Kind], r.Object, modeNames[r.Keep])
	if r.Kind.Replicated() {
		s += fmt.Sprintf(" at %d", r.At)
	} else if r.Kind == Pages {
		s += fmt.Sprint(" in ", r.Span)
	}
	return s
}

// args are the words after an event's name.
type args struct {
	t     *testing.T
	words []string
}

func (a args) session() rfs.SessionID { return rfs.SessionID(a.words[0][0]) }
func (a args) has(word string) bool   { return slices.Contains(a.words, word) }

func (a args) index(i int, names []string) int {
	n := slices.Index(names, a.words[i])
	if n < 0 {
		a.t.Fatalf("%q is not one of %v", a.words[i], names)
	}
	return n
}

func (a args) duration(i int) time.Duration {
	d, err := time.ParseDuration(a.words[i])
	if err != nil {
		a.t.Fatal(err)
	}
	return d
}

// number returns n of the word key=n.
func (a args) number(key string, otherwise uint64) uint64 {
	for _, word := range a.words {
		if value, ok := strings.CutPrefix(word, key+"="); ok {
			n, err := strconv.ParseUint(value, 10, 64)
			if err != nil {
				a.t.Fatal(err)
			}
			return n
		}
	}
	return otherwise
}

// spans returns the words from-to.
func (a args) spans() (out []Span) {
	for _, word := range a.words {
		var x Span
		if _, err := fmt.Sscanf(word, "%d-%d", &x.From, &x.To); err == nil {
			out = append(out, x)
		}
	}
	return out
}
