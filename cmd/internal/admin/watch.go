package admin

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"regexp"
	"strings"
	"time"

	"github.com/lestrrat-go/strftime"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/tree/subtree"
)

// eventNames lists inotifywait's event names, in the order in which inotifywait prints them.
var eventNames = []struct {
	bits uint32
	name string
}{
	{unix.IN_MODIFY, "MODIFY"}, {unix.IN_ATTRIB, "ATTRIB"}, {unix.IN_CLOSE_WRITE, "CLOSE_WRITE"}, {unix.IN_MOVED_FROM, "MOVED_FROM"}, {unix.IN_MOVED_TO, "MOVED_TO"},
	{unix.IN_CREATE, "CREATE"}, {unix.IN_DELETE, "DELETE"}, {unix.IN_DELETE_SELF, "DELETE_SELF"}, {unix.IN_CLOSE_WRITE, "CLOSE"}, {unix.IN_ISDIR, "ISDIR"},
}

// EventWords lists the event names that ParseEvents accepts.
var EventWords = []string{"create", "modify", "attrib", "close_write", "close", "moved_from", "moved_to", "move", "delete", "delete_self"}

// ParseEvents converts inotifywait's event names into a bit mask. An empty list selects all events.
func ParseEvents(words []string) (bits uint32, _ error) {
	if len(words) == 0 {
		return unix.IN_ALL_EVENTS, nil
	}
	for _, word := range words {
		name, known := strings.ToUpper(strings.TrimSpace(word)), uint32(0)
		for _, e := range eventNames {
			if e.name == name || name == "MOVE" && e.bits&unix.IN_MOVE != 0 {
				known |= e.bits &^ unix.IN_ISDIR
			}
		}
		if bits |= known; known == 0 {
			return 0, fmt.Errorf("%q is no event that the stream has: want %s", word, strings.Join(EventWords, ", "))
		}
	}
	return bits, nil
}

func eventWords(kind uint32) (words []string) {
	for _, e := range eventNames {
		if kind&e.bits != 0 {
			words = append(words, e.name)
		}
	}
	return words
}

// A Watch prints changes as inotifywait does.
type Watch struct {
	Events           uint32
	Include, Exclude *regexp.Regexp // matched against the whole path; nil: no filter
	Format           string         // empty: "%w %e %f"
	TimeFormat       *strftime.Strftime
	CSV, Zero, JSON  bool
	Once             bool // it ends after the first change
}

// event is a change in JSON.
type event struct {
	PathText
	Events []string    `json:"events"`
	Inode  rfs.InodeID `json:"inode"`
	Time   time.Time   `json:"time"`
	Cursor string      `json:"cursor"`
}

// Run prints the changes in a scope until ctx ends or the scope's directory is removed. It returns the number of
// changes, and the cursor after the last one.
func (w *Watch) Run(ctx context.Context, p *subtree.Scope, from *subtree.Watcher, out io.Writer) (printed int, cursor string, _ error) {
	to, raw := cli.Raw(out)
	buffer := bufio.NewWriter(to)
	for {
		cursor = from.Cursor()
		changes, err := from.Next(ctx)
		gone := errors.Is(err, subtree.ErrGone)
		if gone {
			changes, err = []subtree.Change{{Kind: unix.IN_DELETE_SELF, Time: time.Now(), Cursor: cursor}}, nil
		}
		if err != nil {
			return printed, from.Cursor(), err
		}
		for _, c := range changes {
			name := p.Name(c.Path)
			if c.Kind&w.Events == 0 || w.Exclude != nil && w.Exclude.MatchString(name) || w.Include != nil && !w.Include.MatchString(name) {
				continue
			}
			_, _ = buffer.WriteString(w.line(p, &c, name, raw)) // Flush returns any error
			if printed++; w.Once {
				return printed, c.Cursor, buffer.Flush()
			}
		}
		if err := buffer.Flush(); err != nil || gone {
			return printed, cursor, err
		}
	}
}

func (w *Watch) line(p *subtree.Scope, c *subtree.Change, name string, raw bool) string {
	words := eventWords(c.Kind)
	if w.JSON {
		b, _ := json.Marshal(event{pathText(name), words, c.Inode, c.Time, c.Cursor}) // an event always encodes
		return string(b) + "\n"
	}
	if !raw {
		name = cli.Name(name)
	}
	dir, file := path.Split(name)
	if !p.IsDir {
		dir, file = name, ""
	} else if c.Path == "" {
		dir, file = strings.TrimSuffix(name, "/")+"/", ""
	}
	end := "\n"
	if w.Zero {
		end = "\x00"
	}
	switch {
	case w.CSV:
		return csvField(dir) + "," + csvField(strings.Join(words, ",")) + "," + csvField(file) + end
	case w.Format == "":
		return dir + " " + strings.Join(words, ",") + " " + file + end
	}
	return directive.ReplaceAllStringFunc(w.Format, func(d string) string {
		if len(d) > 2 {
			return strings.Join(words, d[1:len(d)-1])
		}
		switch d[1] {
		case 'w':
			return dir
		case 'f':
			return file
		case 'e':
			return strings.Join(words, ",")
		case 'T':
			return w.TimeFormat.FormatString(c.Time)
		case 'c':
			return fmt.Sprintf("%x", uint64(c.Inode))
		case 'k':
			return c.Cursor
		}
		return map[byte]string{'n': "\n", '0': "\x00", '%': "%"}[d[1]]
	}) + end
}

// directive matches a % directive in a format. A character between % and e, as in "%:e", is the separator for event
// names.
var directive = regexp.MustCompile(`%([wfeTckn0%]|.e)`)

// csvField quotes as inotifywait does.
func csvField(s string) string {
	if !strings.ContainsAny(s, "\",\n") && strings.TrimSpace(s) == s {
		return s
	}
	return `"` + strings.ReplaceAll(s, `"`, `""`) + `"`
}
