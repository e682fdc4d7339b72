// Package exclude has the one matcher of names and paths. It serves --exclude of sync and diff, --exempt of the purge,
// and --name of find and the trash. Patterns for paths are those of rsync, and patterns for names those of find(1). The
// tests compare them with these two programs.
//
//	*.o        a name at any depth. * ? [a-z] and [[:digit:]] do not match a slash
//	tmp/       a directory
//	out/*.log  the end of a path
//	/build     a path from the top
//	/out/**.h5 ** is any text, also with slashes. So a/**/b does not match a/b
//	out/***    a directory and all in it
//
// A backslash escapes only in a pattern that has a wildcard. The patterns ./build and a//b match nothing in rsync;
// here they mean /build and a/b. Because patterns protect files from removal, one that can never match is an error,
// and one that is probably a mistake raises a Doubt.
package exclude

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"rfs/internal/base/textfile"
)

// A List is a set of patterns. The zero List matches nothing.
type List struct {
	all   []rule
	empty []string // the files that had no pattern
}

// A rule is a pattern for paths.
type rule struct {
	text, origin string // the pattern as written, and "FILE:LINE: " if it came from a file
	glob         Glob   // matches the last name or, if whole is set, "/" plus the path
	whole        bool
	dirsOnly     bool
	itself       bool // it ends with ***, so that a directory counts as if a slash followed it
}

// Add adds a pattern.
func (l *List) Add(text string) error { return l.add(text, "") }

func (l *List) add(text, origin string) error {
	r, err := parse(strings.TrimPrefix(text, "- "))
	if strings.HasPrefix(text, "+ ") || text == "!" {
		err = errors.New("rules that include are not supported: name only what to leave out")
	}
	if err != nil {
		return fmt.Errorf("%s%q: %w", origin, text, err)
	}
	r.origin = origin
	l.all = append(l.all, r)
	return nil
}

// AddFile adds the patterns of a file, one in each line. Empty lines, and those that begin with # or ;, do not count.
// The name - stands for standard input.
func (l *List) AddFile(name string) (all error) {
	text, err := read(name)
	if err != nil {
		return err
	}
	if text = textfile.Plain(text); bytes.IndexByte(text, 0) >= 0 {
		return fmt.Errorf("%s has zero bytes: want a text with one pattern in each line", name)
	}
	before := len(l.all)
	// A concatenation of files can mix line endings, and contain several byte order marks.
	for i, line := range strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(text)), "\n") {
		if line = strings.TrimPrefix(line, "\ufeff"); strings.TrimSpace(line) != "" && line[0] != '#' && line[0] != ';' {
			all = errors.Join(all, l.add(line, fmt.Sprintf("%s:%d: ", name, i+1)))
		}
	}
	if len(l.all) == before {
		l.empty = append(l.empty, name)
	}
	return all
}

func read(name string) ([]byte, error) {
	const limit = 1 << 20
	if name == "-" {
		return textfile.ReadFrom(os.Stdin, "standard input", limit)
	}
	return textfile.Read(name, limit)
}

func parse(text string) (r rule, err error) {
	body, err := clean(text)
	if err != nil {
		return r, err
	}
	r = rule{text: text, dirsOnly: strings.HasSuffix(text, "/"), itself: strings.HasSuffix(body, "***")}
	if !HasWildcard(body) {
		body = strings.ReplaceAll(body, `\`, `\\`)
	}
	r.whole = strings.Contains(body, "/") || strings.Contains(body, "**")
	if r.whole && body[0] != '/' && !strings.HasPrefix(body, "**") {
		body = "**/" + body
	}
	r.glob, err = compile(body, false)
	return r, err
}

// HasWildcard reports whether a pattern is more than a name or a path.
func HasWildcard(text string) bool { return strings.ContainsAny(text, "*?[") }

// clean removes repeated and trailing slashes from a pattern, and turns a leading "./" into "/".
func clean(text string) (string, error) {
	names, top := strings.FieldsFunc(text, func(r rune) bool { return r == '/' }), ""
	if len(names) > 1 && names[0] == "." { // find(1) and shells write ./build
		names, top = names[1:], "/"
	} else if strings.HasPrefix(text, "/") {
		top = "/"
	}
	switch {
	case len(names) == 0:
		return "", errors.New("the pattern is empty")
	case slices.Contains(names, ".") || slices.Contains(names, ".."):
		return "", errors.New("no path in a tree has the name . or ..: write the path from its top, like /out/logs")
	}
	return top + strings.Join(names, "/"), nil
}

// Match reports whether a pattern matches the path with these names. It does not look at the directories above.
func (l *List) Match(names []string, isDir bool) bool {
	if len(l.all) == 0 || len(names) == 0 {
		return false
	}
	path := make([]byte, 0, usualPath)
	for _, name := range names {
		path = append(append(path, '/'), name...)
	}
	return l.match(append(path, '/'), isDir)
}

// usualPath is the length up to which a path is put together on the stack.
const usualPath = 256

// match is like Match, for a path that starts and ends with a slash.
func (l *List) match(closed []byte, isDir bool) bool {
	path := closed[:len(closed)-1]
	name := path[bytes.LastIndexByte(path, '/')+1:]
	for i := range l.all {
		r, text := &l.all[i], name
		if r.itself && isDir {
			text = closed
		} else if r.whole {
			text = path
		}
		if (isDir || !r.dirsOnly) && r.glob.Match(text) {
			return true
		}
	}
	return false
}
