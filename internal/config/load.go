package config

import (
	"bytes"
	_ "embed"
	"errors"
	"fmt"
	"net"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"rfs/internal/base/textfile"
)

// LoadDaemon reads and validates the file.
func LoadDaemon(path string) (Daemon, error) {
	c := DefaultDaemon()
	unknown := loadWithArena(path, &c, &c.Transport)
	if errors.Is(unknown, ErrUnread) {
		return c, unknown
	}
	if c.Node.Advertise == "" {
		host, _ := os.Hostname()
		_, port, _ := net.SplitHostPort(c.Node.Listen)
		c.Node.Advertise = net.JoinHostPort(host, port)
	}
	c.Transport.DPDK = c.DPDK.ifAny()
	return c, errors.Join(unknown, inFile(path, c.Validate()))
}

// LoadClient reads and validates the file.
func LoadClient(path string) (Client, error) {
	c := DefaultClient()
	unknown := loadWithArena(path, &c, &c.Transport)
	if errors.Is(unknown, ErrUnread) {
		return c, unknown
	}
	c.Transport.DPDK = c.DPDK.ifAny()
	return c, errors.Join(unknown, inFile(path, c.Validate()))
}

// loadWithArena is load, and also sets t.ArenaGrows. t is a part of into.
func loadWithArena(path string, into any, t *Transport) error {
	t.Arena.Bytes = -1 // an impossible value, to detect whether the file sets the key
	err := load(path, into)
	if t.ArenaGrows = t.Arena.Bytes < 0; t.ArenaGrows {
		t.Arena = defaultTransport().Arena
	}
	return err
}

// fileError is an error with the file's name before each line.
type fileError struct {
	path string
	err  error
}

// inFile prefixes each line of err with the file's path. It returns nil if err is nil.
func inFile(path string, err error) error {
	if err == nil {
		return nil
	}
	return &fileError{path, err}
}

func (w *fileError) Error() string {
	return w.path + ": " + strings.ReplaceAll(w.err.Error(), "\n", "\n"+w.path+": ")
}

func (w *fileError) Unwrap() error { return w.err }

// ErrUnread is wrapped by errors that end the reading of a file, so that its later lines are not checked.
var ErrUnread = errors.New("not read to its end")

// unread makes an error wrap ErrUnread.
type unread struct{ error }

func (u unread) Is(target error) bool { return target == ErrUnread }
func (u unread) Unwrap() error        { return u.error }

// load decodes the file over the defaults in into. Unknown keys are an error that does not wrap ErrUnread,
// because all other keys have been read.
func load(path string, into any) error {
	b, err := textfile.Read(path, maxText)
	if errors.Is(err, os.ErrNotExist) {
		return unread{fmt.Errorf("%s does not exist: write it, or name another file with --config", path)}
	}
	if err != nil {
		return unread{err}
	}
	if b, err = normalize(b); err == nil {
		err = decode(b, into)
	}
	return inFile(path, err)
}

// decode decodes the text over the defaults in into. Each line of an error names a line of the text.
func decode(b []byte, into any) error {
	if err := checkItems(b); err != nil {
		return unread{err}
	}
	d := toml.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	err := d.Decode(into)
	var unknown *toml.StrictMissingError
	var bad *toml.DecodeError
	var unit *unitError
	switch {
	case errors.As(err, &unknown):
		var all []error
		for _, e := range unknown.Errors[:min(len(unknown.Errors), maxShown)] {
			line, _ := e.Position()
			all = append(all, fmt.Errorf("line %d: unknown key %.*q%s", line, maxName, strings.Join(e.Key(), "."), nearest(into, e.Key())))
		}
		if more := len(unknown.Errors) - maxShown; more > 0 {
			all = append(all, fmt.Errorf("%d more unknown keys", more))
		}
		return errors.Join(all...)
	case errors.As(err, &bad):
		return unread{explain(b, bad)}
	case errors.As(err, &unit): // a bare number, whose line the decoder does not report
		return unread{fmt.Errorf("line %d: %w", lineOf(b, unit.text), unit)}
	case err != nil:
		return unread{err}
	}
	return nil
}

// explain returns a decoding error as one line: the place in the text, and the remedy if it is known.
func explain(text []byte, bad *toml.DecodeError) error {
	line, column := bad.Position()
	what, key := strings.TrimPrefix(bad.Error(), "toml: "), strings.Join(bad.Key(), ".")
	if _, typ, _ := strings.Cut(what, " of type "); wantedTypes[typ] != "" {
		return fmt.Errorf("line %d: %s: %s", line, key, wantedTypes[typ])
	}
	if key != "" {
		return fmt.Errorf("line %d, column %d: %s: %s", line, column, key, what)
	}
	if lines := bytes.Split(text, []byte("\n")); line <= len(lines) {
		if want := remedy(string(lines[line-1])); want != "" {
			return fmt.Errorf("line %d: %s", line, want)
		}
	}
	return fmt.Errorf("line %d, column %d: %s", line, column, what)
}

// lineOf returns the number, from 1, of the first line on which a key has the bare value.
func lineOf(text []byte, value string) int {
	at := regexp.MustCompile(`(?m)=\s*` + regexp.QuoteMeta(value) + `\s*(#.*)?$`).FindIndex(text)
	if at == nil {
		return 1
	}
	return 1 + bytes.Count(text[:at[0]], []byte("\n"))
}

// nearest suggests the known key that is closest to an unknown one.
func nearest(into any, key toml.Key) string {
	known := keys(reflect.TypeOf(into).Elem(), "")
	have := strings.Join(key, ".")
	have = have[:min(len(have), maxName)]
	best := slices.MinFunc(known, func(a, b string) int { return distance(a, have) - distance(b, have) })
	if last := have[strings.LastIndexByte(have, '.')+1:]; distance(best, have) > max(3, len(last)/2) {
		// The key may be spelled correctly but be in the wrong table.
		for _, k := range known {
			if k[strings.LastIndexByte(k, '.')+1:] == last {
				return fmt.Sprintf("; did you mean %q?", k)
			}
		}
		return "; `rfsd config init` prints all keys"
	}
	return fmt.Sprintf("; did you mean %q?", best)
}

// keys returns the full names of all keys that t has.
func keys(t reflect.Type, prefix string) (all []string) {
	for f := range t.Fields() {
		if f.Tag.Get("toml") == "-" {
			continue
		}
		name := prefix + f.Tag.Get("toml")
		all = append(all, name)
		ft := f.Type
		if ft.Kind() == reflect.Slice {
			ft = ft.Elem()
		}
		if ft.Kind() == reflect.Struct && ft != reflect.TypeFor[Size]() && ft != reflect.TypeFor[Duration]() {
			all = append(all, keys(ft, name+".")...)
		}
	}
	return all
}

// distance returns the Levenshtein distance in bytes.
func distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := diagonal
			if a[i] != b[j] {
				cost++
			}
			diagonal = row[j+1]
			row[j+1] = min(cost, row[j+1]+1, row[j]+1)
		}
	}
	return row[len(b)]
}
