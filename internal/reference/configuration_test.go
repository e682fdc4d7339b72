package reference

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// The tests of internal/config see to it that these files have every key, with its default.
func TestReferenceOfConfiguration(t *testing.T) {
	Check(t, "configuration.md", `# Configuration

Both files are TOML. Sizes and times are strings with a unit: "64MiB", "1.5TB", "6s", "100ms". The value shown is the default, or an example
for a key that has no fixed default, such as an address or a device.

## rfsd.toml

The configuration of a daemon. `+"`rfsd config init` prints it with these comments, and `rfsd config check FILE` reports all errors at once.\n\n"+
		keys(t, "default.toml")+"\n## client.toml\n\nThe configuration of mounts, the `rfs` command and [Go programs](../user/go.md). "+
		"The keys of `[transport]` and `[dpdk]` mean the same as above.\n\n"+keys(t, "client.toml"))
}

var (
	tableLine = regexp.MustCompile(`^#?\[+([a-z.]+)\]+$`)
	keyLine   = regexp.MustCompile(`^#([a-z_]+) = (.+)$`)
)

// keys turns a commented file into a table. A comment describes the table or the keys that follow it.
func keys(t *testing.T, file string) string {
	text, err := os.ReadFile("../config/" + file)
	if err != nil {
		t.Fatal(err)
	}
	rows := Head("key", "default or example", "meaning")
	var table, comment, same string // same is the meaning of further keys that the last comment is about
	for line := range strings.SplitSeq(string(text), "\n") {
		if m := tableLine.FindStringSubmatch(line); m != nil {
			rows += Row("**`"+strings.TrimPrefix(line, "#")+"`**", "", comment)
			table, comment, same = m[1]+".", "", "See `"+strings.TrimPrefix(line, "#")+"`."
		} else if m := keyLine.FindStringSubmatch(line); m != nil {
			if comment == "" {
				comment = same
			} else if same = "See `" + table + m[1] + "`."; strings.Contains(comment, "As in rfsd.toml.") {
				same = "As in rfsd.toml."
			}
			rows += Row("`"+table+m[1]+"`", "`"+m[2]+"`", comment)
			comment = ""
		} else if line == "" {
			comment = ""
		} else if strings.HasPrefix(line, "# ") {
			comment += line[1:]
		} else {
			t.Errorf("%s: %q is no comment, table or commented key", file, line)
		}
	}
	return rows
}
