package config

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"rfs/internal/base/textfile"
)

// normalize returns a file's text in the form of TOML: UTF-8, with lines that end in "\n" or "\r\n".
func normalize(b []byte) ([]byte, error) {
	b = textfile.Plain(b)
	for i, line := range bytes.Split(b, []byte("\n")) {
		if !utf8.Valid(line) {
			return nil, unread{fmt.Errorf("line %d: not UTF-8 text: save the file as UTF-8", i+1)}
		}
	}
	return b, nil
}

var (
	setting    = regexp.MustCompile(`^\s*([\w.-]+)\s*=\s*(.*?)\s*(#.*)?$`)
	colon      = regexp.MustCompile(`^\s*([\w-]+)\s*:\s*(.*?)\s*$`)
	typography = strings.NewReplacer("“", `"`, "”", `"`, "„", `"`, "«", `"`, "»", `"`, "‘", "'", "’", "'")
)

// remedy returns the remedy for a line that is not TOML, or "" if none is known.
func remedy(line string) string {
	line = strings.TrimRight(line, "\r\n\t ")
	if strings.ContainsRune(line, '\u00a0') {
		return "the line has a no-break space, as copied from a web page: type the line again"
	}
	if straight := typography.Replace(line); straight != line {
		return "want straight quotes: " + strings.TrimSpace(straight)
	}
	if m := setting.FindStringSubmatch(line); m != nil {
		return unquoted(m[1], m[2])
	}
	if m := colon.FindStringSubmatch(line); m != nil {
		return "want an equals sign: " + unquotedValue(m[1], m[2])
	}
	return ""
}

// unquoted returns the remedy for a value that lacks its quotes.
func unquoted(key, value string) string {
	switch strings.ToLower(value) {
	case "true", "yes", "on":
		return fmt.Sprintf("want %s = true", key)
	case "false", "no", "off":
		return fmt.Sprintf("want %s = false", key)
	case "":
		return fmt.Sprintf("%s has no value", key)
	}
	if !strings.HasPrefix(value, "[") && strings.ContainsAny(value, `"'{`) {
		return ""
	}
	return "text needs quotes: " + unquotedValue(key, value)
}

func unquotedValue(key, value string) string {
	quote := func(s string) string { return `"` + strings.Trim(strings.TrimSpace(s), `"'`) + `"` }
	if !strings.HasPrefix(value, "[") {
		return key + " = " + quote(value)
	}
	var all []string
	for s := range strings.SplitSeq(strings.Trim(value, "[] "), ",") {
		all = append(all, quote(s))
	}
	return key + " = [" + strings.Join(all, ", ") + "]"
}

// wantedTypes translate the Go type in a message of the decoder into the words of TOML.
var wantedTypes = map[string]string{
	"[]string": `want a list, like ["a", "b"]`,
	"bool":     "want true or false, without quotes",
	"int":      "want a number, without quotes",
	"string":   "want text in quotes",
}
