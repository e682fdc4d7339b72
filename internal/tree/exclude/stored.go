package exclude

// Patterns in requests and in stored purge rules use the syntax of path.Match. Replicas before cluster version 7
// match with that function, and all replicas validate new rules with it, so that they agree on the outcome of a log
// entry. Commands therefore rewrite sets into a form that means the same to path.Match and to this package.

import (
	"bytes"
	"path"
	"slices"
	"strings"
)

// Portable returns a pattern as it is sent to the metadata service: [![:digit:]] becomes [^0-9].
func Portable(pattern string) ([]byte, error) {
	g, err := Name(pattern)
	var b []byte
	for _, s := range g.steps {
		if len(s.ranges) == 0 {
			b = append(b, s.text...)
			continue
		}
		if b = append(b, '['); s.not {
			b = append(b, '^')
		}
		for _, r := range s.ranges {
			if b = appendMember(b, r[0]); r[1] != r[0] {
				b = appendMember(append(b, '-'), r[1])
			}
		}
		b = append(b, ']')
	}
	return b, err
}

func appendMember(b []byte, c rune) []byte {
	if strings.ContainsRune(`[]\-^!`, c) {
		b = append(b, '\\')
	}
	return append(b, string(c)...)
}

// Stored returns the patterns as a purge rule stores them. It drops a trailing slash, so that "software/" also spares
// a symbolic link of that name.
func (l *List) Stored() (all [][]byte, _ error) {
	for _, r := range l.all {
		body, _ := clean(r.text) // Add has checked it
		pattern, err := Portable(body)
		if err != nil {
			return nil, r.doubt(true, "%v", err)
		}
		all = append(all, pattern)
	}
	return all, nil
}

// NeedsVersion7 reports whether a stored pattern protects fewer files before cluster version 7. Older replicas treat
// ** like *, and anchor any pattern with a slash at the top.
func NeedsVersion7(pattern []byte) bool {
	return bytes.Contains(pattern, []byte("**")) || bytes.IndexByte(pattern, '/') > 0
}

// Exemptions are the compiled patterns of a purge rule.
type Exemptions struct {
	list List
	// twofold has the patterns that path.Match interprets differently. A file is exempt if either interpretation
	// matches, so that an upgrade never exposes it to the purge.
	twofold []string
}

// Exempt compiles stored patterns.
func Exempt(patterns [][]byte) *Exemptions {
	e := new(Exemptions)
	for _, pattern := range patterns {
		r, err := parse(string(pattern))
		if err == nil {
			e.list.all = append(e.list.all, r)
		}
		if err != nil || bytes.ContainsAny(pattern, `?[\`) {
			e.twofold = append(e.twofold, string(pattern))
		}
	}
	return e
}

// Match reports whether a pattern matches a path relative to the rule's directory. It does not check the path's
// ancestors.
func (e *Exemptions) Match(below []byte, isDir bool) bool {
	if len(e.list.all) > 0 && e.list.match(append(append(append(make([]byte, 0, usualPath), '/'), below...), '/'), isDir) {
		return true
	}
	return slices.ContainsFunc(e.twofold, func(pattern string) bool { return sparedBefore(pattern, below) })
}

// sparedBefore is the matcher of replicas before cluster version 7.
func sparedBefore(pattern string, below []byte) bool {
	if !strings.Contains(pattern, "/") {
		below = below[bytes.LastIndexByte(below, '/')+1:]
	}
	ok, _ := path.Match(strings.TrimPrefix(pattern, "/"), string(below)) // the service has checked it
	return ok
}
