package config

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// normalize returns a file's text in the form of TOML: UTF-8, with lines that end in "\n" or "\r\n". The editor may
// have saved it with a byte order mark, as UTF-16, or with "\r" as line end. Lines keep their numbers.
func normalize(b []byte) ([]byte, error) {
	switch {
	case bytes.HasPrefix(b, []byte("\xef\xbb\xbf")):
		b = b[3:]
	case bytes.HasPrefix(b, []byte("\xff\xfe")):
		b = fromUTF16(b[2:], binary.LittleEndian)
	case bytes.HasPrefix(b, []byte("\xfe\xff")):
		b = fromUTF16(b[2:], binary.BigEndian)
	case len(b) > 1 && b[0] != 0 && b[1] == 0: // a configuration begins with an ASCII character
		b = fromUTF16(b, binary.LittleEndian)
	case len(b) > 1 && b[0] == 0 && b[1] != 0:
		b = fromUTF16(b, binary.BigEndian)
	}
	if !bytes.Contains(b, []byte("\n")) {
		b = bytes.ReplaceAll(b, []byte("\r"), []byte("\n"))
	}
	for i, line := range bytes.Split(b, []byte("\n")) {
		if !utf8.Valid(line) {
			return nil, unread{fmt.Errorf("line %d: not UTF-8 text: save the file as UTF-8", i+1)}
		}
	}
	return b, nil
}

func fromUTF16(b []byte, order binary.ByteOrder) []byte {
	u := make([]uint16, len(b)/2)
	for i := range u {
		u[i] = order.Uint16(b[2*i:])
	}
	return []byte(string(utf16.Decode(u)))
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
