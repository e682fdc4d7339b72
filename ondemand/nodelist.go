package ondemand

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"rfs/internal/base/textfile"
)

// maxNodes limits the length of a node list, so that a typo like n[1-10000000] fails instead of expanding to millions
// of names.
const maxNodes = 1 << 16

// maxNodeFile limits the size of a host file, in bytes.
const maxNodeFile = 16 << 20

// remarks matches the comments in a host file, and settings like MPI's "slots=4".
var remarks = regexp.MustCompile(`#.*|[ \t][\w-]+=\S*`)

// ParseNodes returns the distinct names in a list of nodes. s is either a list in Slurm's syntax, like
// "n[01-03,07],gpu1", or the path of a file with one name per line. Names may repeat, as they do in PBS_NODEFILE.
func ParseNodes(s string) (names []string, err error) {
	if strings.Contains(s, "/") {
		b, err := textfile.Read(s, maxNodeFile)
		if err != nil {
			return nil, err
		}
		s = remarks.ReplaceAllString(string(textfile.Plain(b)), "")
	}
	depth := 0
	for _, part := range strings.FieldsFunc(s, func(r rune) bool {
		switch r {
		case '[':
			depth++
		case ']':
			depth--
		}
		return depth == 0 && strings.ContainsRune(", \t\r\n", r)
	}) {
		if names, err = expandNodes(names, part); err != nil {
			return nil, fmt.Errorf("node list %.100q: %w", part, err)
		}
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("the node list is empty: want names like n[01-08], or a file with a name on each line")
	}
	seen := make(map[string]bool, len(names))
	return slices.DeleteFunc(names, func(n string) bool {
		again := seen[n]
		seen[n] = true
		return again
	}), nil
}

// expandNodes expands all bracketed ranges in word, and appends the resulting names.
func expandNodes(names []string, word string) ([]string, error) {
	before, rest, ranged := strings.Cut(word, "[")
	if !ranged {
		if strings.Contains(word, "]") {
			return nil, fmt.Errorf(`"]" without "["`)
		}
		return append(names, word), nil
	}
	ranges, after, closed := strings.Cut(rest, "]")
	if !closed {
		return nil, fmt.Errorf(`"[" without "]"`)
	}
	for r := range strings.SplitSeq(ranges, ",") {
		first, last, isRange := strings.Cut(r, "-")
		if !isRange {
			last = first
		}
		from, err1 := strconv.Atoi(first)
		to, err2 := strconv.Atoi(last)
		if err1 != nil || err2 != nil || from < 0 || to < from || to-from >= maxNodes {
			return nil, fmt.Errorf("range %q: want numbers like 01-08", r)
		}
		for i := from; i <= to; i++ {
			var err error
			if names, err = expandNodes(names, fmt.Sprintf("%s%0*d%s", before, len(first), i, after)); err != nil {
				return nil, err
			}
			if len(names) > maxNodes {
				return nil, fmt.Errorf("more than %d nodes", maxNodes)
			}
		}
	}
	return names, nil
}
