package exclude

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// A Doubt says why a valid pattern may not match what its author meant, and what to write instead.
type Doubt struct {
	text string
	// Grave is set if the pattern is almost certainly a mistake. A command that removes files refuses it, since a
	// warning would come too late.
	Grave bool
}

func (d Doubt) Error() string { return d.text }

func (r *rule) doubt(grave bool, format string, args ...any) Doubt {
	return Doubt{fmt.Sprintf("%s%q: ", r.origin, r.text) + fmt.Sprintf(format, args...), grave}
}

// slips lists common mistakes: syntax from editors, shells and other programs that a pattern would match literally.
// Only the first matching entry is reported.
var slips = []struct {
	sign  *regexp.Regexp
	grave bool
	why   string
}{
	{regexp.MustCompile(`^\s+[#;]`), false, "it is a pattern: begin a comment in the first column"},
	{regexp.MustCompile(`^[\s\pZ\pC]|[\s\pZ\pC]$`), true, "it matches only names with that blank at their beginning or end: remove it, or write [ ]"},
	{regexp.MustCompile(`\s#(\s|$)`), true, "the comment is part of the pattern: give it a line of its own, or write [#]"},
	{regexp.MustCompile(`^["'“‘].*["'”’]$`), true, "the quotes are part of the pattern: remove them, or put one in brackets"},
	{regexp.MustCompile(`\s#`), false, "# begins a comment only in the first column: write [#] if the names have it"},
	{regexp.MustCompile(`\{.*(,|\.\.).*\}|[,;| ]\*\.|[,;]$`), false, "it is one pattern, not a list: give each by itself"},
	{regexp.MustCompile(`^(~/|\$[{A-Z_]+\}?/)`), false, "~ and variables are not expanded: write the path from the top of the tree"},
	{regexp.MustCompile(`^(!|(P|protect|exclude|include) |--exclude)`), false, "its beginning counts as part of the name: write only what to leave out"},
	{regexp.MustCompile(`^\^|\$$`), false, "^ and $ count as part of the name: write * for any text, not a regular expression"},
	{regexp.MustCompile(`^[^*?[]*\\[^*?[]*$`), false, `without a wildcard, \ is part of the name: write / between names, and blanks as they are`},
	{regexp.MustCompile(`\[[^\]]*[^\x00-\x7f][^\]]*\]`), false, "a set matches one byte, and a letter beyond ASCII has more: give a pattern for each"},
}

// A Tree says what the patterns are applied to.
type Tree struct {
	// Paths are the absolute paths of the sources and the destination. Users often start a pattern with one by
	// mistake.
	Paths []string
	// Tops lists the only names that can occur at the top level, as when no source ends with a slash. If it is empty,
	// any name can.
	Tops []string
	// Removes is set if the patterns protect from removal.
	Removes bool
}

// Doubts returns at most one Doubt for each pattern, and one for each file of patterns that was empty.
func (l *List) Doubts(t Tree) (all []Doubt) {
	for _, name := range l.empty {
		all = append(all, Doubt{text: name + ": the file has no pattern"})
	}
	for i := range l.all {
		if d := l.doubtOf(&l.all[i], t); d.text != "" {
			all = append(all, d)
		}
	}
	return all
}

func (l *List) doubtOf(r *rule, t Tree) Doubt {
	for _, slip := range slips {
		if slip.sign.MatchString(r.text) {
			return r.doubt(slip.grave, "%s", slip.why)
		}
	}
	top := ""
	if len(t.Tops) > 0 {
		top = "/" + t.Tops[0]
	}
	fits := slices.ContainsFunc(t.Tops, r.mayBeginWith)
	for _, path := range t.Paths {
		if rest, ok := strings.CutPrefix(r.text, path+"/"); ok && rest != "" && !fits {
			return r.doubt(true, "paths begin at the top of the tree: write %s/%s, or .%s if it has such a path", top, rest, r.text)
		}
	}
	if top != "" && !fits {
		return r.doubt(false, "it matches nothing: paths begin with %s, since the source has no slash at its end", top)
	}
	short := strings.Replace(r.text, "/**/", "/", 1)
	if t.Removes && short != r.text && !slices.ContainsFunc(l.all, func(x rule) bool { return x.text == short }) {
		return r.doubt(false, "as in rsync, it does not protect %s: add that pattern if it should", short)
	}
	return Doubt{}
}

// mayBeginWith reports whether the rule can match a path whose first name is top.
func (r *rule) mayBeginWith(top string) bool {
	steps := r.glob.steps
	if steps[0].text != "/" {
		return true
	}
	end := 1
	for end < len(steps) && steps[end].text != "/" && steps[end-1].kind != stars {
		end++
	}
	return Glob{steps: steps[1:end]}.Match([]byte(top))
}
