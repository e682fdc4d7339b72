package exclude

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// A Glob is a text with wildcards, ready for matching.
type Glob struct {
	steps []step
	// wide makes ? and sets match a UTF-8 character, as in find(1). Otherwise they match a byte, as in rsync.
	wide bool
}

// A step is a byte or a wildcard.
type step struct {
	kind   kind
	text   string    // the source text; for a literal, its last byte is the one to match
	ranges [][2]rune // for a set, the first and last member of each range
	not    bool      // the set is negated
}

type kind uint8

const (
	literal kind = iota
	set          // [a-z] or ?
	star         // any text without a slash
	stars        // any text
)

// Name compiles a pattern for a single name, as `find -name` takes it.
func Name(pattern string) (Glob, error) { return compile(pattern, true) }

var errOpen = errors.New(`a [ is not closed, or a \ ends it: write \[ and [\\] for these characters`)

func compile(text string, wide bool) (g Glob, err error) {
	for g.wide = wide; text != ""; {
		s, rest := step{}, text[1:]
		switch text[0] {
		case '*':
			if s.kind = star; strings.HasPrefix(rest, "*") {
				s.kind, rest = stars, strings.TrimLeft(rest, "*")
			}
		case '?':
			s.kind, s.not = set, true
		case '[':
			if s, rest, err = g.cutSet(rest); err != nil {
				return Glob{}, err
			}
		case '\\':
			if rest == "" {
				return Glob{}, errOpen
			}
			rest = rest[1:]
		}
		s.text, text = text[:len(text)-len(rest)], rest
		g.steps = append(g.steps, s)
	}
	return g, nil
}

// classes maps each POSIX character class to its ranges in the C locale, written as pairs of first and last
// character. Characters that cannot occur in a name are left out.
var classes = map[string]string{
	"alnum": "09AZaz", "alpha": "AZaz", "blank": "  \t\t", "cntrl": "\x01\x1f\x7f\x7f", "digit": "09", "graph": "!~",
	"lower": "az", "print": " ~", "punct": "!.:@[`{~", "space": "  \t\r", "upper": "AZ", "xdigit": "09AFaf",
}

var className = regexp.MustCompile(`^\[:([^\]]*):\]`)

// cutSet parses a set from the text after its "[". A "]" at the start, and a "-" at either end, are ordinary members.
func (g Glob) cutSet(text string) (s step, rest string, _ error) {
	s.kind = set
	if s.not = strings.IndexAny(text, "!^") == 0; s.not {
		text = text[1:]
	}
	for len(s.ranges) == 0 || !strings.HasPrefix(text, "]") {
		if m := className.FindStringSubmatch(text); m != nil {
			if classes[m[1]] == "" {
				return s, "", fmt.Errorf("there is no class %s: want one like [:digit:] or [:alpha:]", m[0])
			}
			for ends := range slices.Chunk([]rune(classes[m[1]]), 2) {
				s.ranges = append(s.ranges, [2]rune(ends))
			}
			text = text[len(m[0]):]
			continue
		}
		first, after := g.cutMember(text)
		last := first
		if strings.HasPrefix(after, "-") && !strings.HasPrefix(after, "-]") {
			last, after = g.cutMember(after[1:])
		}
		switch {
		case after == "":
			return s, "", errOpen
		case first == '/' || last == '/':
			return s, "", errors.New("a set never matches a slash: leave it out")
		case last < first:
			return s, "", fmt.Errorf("the range %q is empty: begin with its lower end", text[:len(text)-len(after)])
		}
		s.ranges, text = append(s.ranges, [2]rune{first, last}), after
	}
	return s, text[1:], nil
}

func (g Glob) cutMember(text string) (member rune, rest string) {
	if text = strings.TrimPrefix(text, `\`); text == "" {
		return 0, ""
	}
	member, n := g.first([]byte(text[:min(len(text), utf8.UTFMax)]))
	return member, text[n:]
}

// first returns the first character of a text that is not empty, and its length.
func (g Glob) first(text []byte) (rune, int) {
	if g.wide && text[0] >= utf8.RuneSelf {
		return utf8.DecodeRune(text)
	}
	return rune(text[0]), 1
}

// Match reports whether the pattern matches a whole text.
//
// Each wildcard starts by matching nothing. After a mismatch, the last * consumes one more character; if that would
// be a slash, the last ** does instead. Backtracking into earlier wildcards cannot help, so no pattern takes
// exponential time.
func (g Glob) Match(text []byte) bool {
	type position struct{ step, at int }
	var p, afterStar, afterStars position // step 0: there was no such wildcard
	for p.step < len(g.steps) || p.at < len(text) {
		if p.step < len(g.steps) {
			s := &g.steps[p.step]
			if n, ok := g.matchStep(s, text[p.at:]); ok {
				switch p = (position{p.step + 1, p.at + n}); s.kind {
				case star:
					afterStar = p
				case stars:
					afterStar, afterStars = position{}, p
				}
				continue
			}
		}
		back := &afterStar
		if back.step == 0 || back.at == len(text) || text[back.at] == '/' {
			afterStar, back = position{}, &afterStars
		}
		if back.step == 0 || back.at == len(text) {
			return false
		}
		_, n := g.first(text[back.at:])
		back.at += n
		p = *back
	}
	return true
}

// matchStep reports whether a step matches the beginning of a text, and how many bytes it needs.
func (g Glob) matchStep(s *step, text []byte) (int, bool) {
	switch {
	case s.kind == star || s.kind == stars:
		return 0, true
	case len(text) == 0:
		return 0, false
	case s.kind == literal:
		return 1, text[0] == s.text[len(s.text)-1]
	}
	c, n := g.first(text)
	return n, c != '/' && s.not != slices.ContainsFunc(s.ranges, func(r [2]rune) bool { return r[0] <= c && c <= r[1] })
}
