package exclude

// Requests and stored rules of the purge have their patterns in the syntax of path.Match. Replicas before cluster
// version 7 match by that function, and all replicas check a new rule by it, so that they agree about a log entry. A
// command therefore spells its sets in a way that path.Match and this package read alike.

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

// Stored returns the patterns for a rule of the purge. It drops a slash at the end, so that "software/" also spares a
// symbolic link of that name.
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

// NeedsVersion7 reports whether an earlier replica spares less by a stored pattern. It takes ** for *, and matches a
// pattern with a slash only from the top.
func NeedsVersion7(pattern []byte) bool {
	return bytes.Contains(pattern, []byte("**")) || bytes.IndexByte(pattern, '/') > 0
}

// Exemptions are the stored patterns of a rule of the purge.
type Exemptions struct {
	list List
	// An upgrade must not expose a file. These patterns have something that path.Match reads in another way, and spare by
	// both readings.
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

// Match reports whether a pattern matches a path from the rule's directory. It does not look at the directories above.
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
