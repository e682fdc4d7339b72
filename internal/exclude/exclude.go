// Package exclude matches paths against the patterns of --exclude, which are those of rsync.
//
//	*.o        a name at any depth. * ? and [a-z] do not match a slash
//	tmp/       a directory
//	out/*.log  the end of a path
//	/build     a path from the top
//	a/**/b     ** between slashes stands for any number of directories
package exclude

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"rfs/internal/textfile"
)

// A List has patterns. The zero List matches nothing.
type List struct{ all []pattern }

type pattern struct {
	names    []string // a pattern that does not begin at the top begins with **
	dirsOnly bool
}

// Add adds a pattern.
func (l *List) Add(text string) error {
	if strings.HasPrefix(text, "+ ") {
		return fmt.Errorf("%q: rules that include are not supported: name only what to leave out", text)
	}
	rest := strings.TrimPrefix(text, "- ")
	if dir, ok := strings.CutSuffix(rest, "/***"); ok {
		rest = dir + "/"
	}
	p := pattern{dirsOnly: strings.HasSuffix(rest, "/")}
	if !strings.HasPrefix(rest, "/") {
		p.names = []string{"**"}
	}
	names := strings.FieldsFunc(strings.ReplaceAll(rest, "[!", "[^"), func(r rune) bool { return r == '/' })
	if len(names) > 1 && names[0] == "." { // find(1) and shells write ./build
		p.names, names = nil, names[1:]
	}
	if len(names) == 0 {
		return fmt.Errorf("%q: the pattern is empty", text)
	}
	for _, name := range names {
		if _, err := path.Match(name, ""); err != nil {
			return fmt.Errorf(`%q: a [ is not closed, or a \ ends it: write \[ and \\ for these characters`, text)
		}
	}
	if p.names = append(p.names, names...); names[len(names)-1] == "**" { // all in a directory, but not that itself
		p.names = append(p.names, "*")
	}
	l.all = append(l.all, p)
	return nil
}

// AddFile adds the patterns of a file, one in each line. Empty lines, and those that begin with # or ;, do not count.
func (l *List) AddFile(name string) (all error) {
	text, err := textfile.Read(name, 1<<20)
	if err != nil {
		return err
	}
	for i, line := range strings.Split(string(textfile.Plain(text)), "\n") {
		if line = strings.TrimRight(line, "\r"); strings.TrimSpace(line) == "" || line[0] == '#' || line[0] == ';' {
			continue
		}
		if err := l.Add(line); err != nil {
			all = errors.Join(all, fmt.Errorf("%s:%d: %w", name, i+1, err))
		}
	}
	return all
}

// Match reports whether a pattern matches the path with these names. It does not look at the directories above.
func (l *List) Match(names []string, isDir bool) bool {
	return slices.ContainsFunc(l.all, func(p pattern) bool { return (isDir || !p.dirsOnly) && p.match(names) })
}

// match goes back only to the last **, so that it takes at most len(p.names) * len(names) steps.
func (p pattern) match(names []string) bool {
	i, star, from := 0, -1, 0
	for k := 0; k < len(names); {
		switch {
		case i < len(p.names) && p.names[i] == "**":
			i, star, from = i+1, i, k
		case i < len(p.names) && matches(p.names[i], names[k]):
			i, k = i+1, k+1
		case star < 0:
			return false
		default:
			from++
			i, k = star+1, from
		}
	}
	return i == len(p.names)
}

func matches(pattern, name string) bool {
	ok, _ := path.Match(pattern, name) // Add has checked it
	return ok
}
