package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"rfs/internal/reference"
	"rfs/mount"
)

func TestReferenceOfCommands(t *testing.T) {
	for _, name := range []string{"SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID"} { // defaults of flags
		t.Setenv(name, "")
	}
	reference.Check(t, "rfs.md", reference.Commands(newRoot()))
}

// The page has the options of the help, and those that only the parser knows.
func TestReferenceOfMountOptions(t *testing.T) {
	unlisted := [][2]string{
		{"rw, atime, relatime, exec, nosuid, nodev", "the defaults; they undo an earlier ro, noatime, strictatime, noexec, suid or dev"},
		{"debug", "log each FUSE request"},
		{"fsname=, subtype=, comment=", "ignored, as are x-... and the options that mount(8) has for itself, such as _netdev and nofail"},
		{"pool=", "refused: new files go to their directory's pool (rfs mkdir --pool)"},
	}
	var options [][2]string
	_, list, _ := strings.Cut(mountHelp, "/etc/fstab:\n\n")
	const column = 31 // of the meanings
	for line := range strings.SplitSeq(list, "\n") {
		switch {
		case strings.TrimSpace(line[:min(column, len(line))]) == "":
			options[len(options)-1][1] += line
		case len(line) > column && line[column-1] == ' ' && line[column-2] != ',':
			options = append(options, [2]string{strings.TrimSpace(line[:column]), line[column:]})
		default: // too long to share a line with their meaning
			options = append(options, [2]string{strings.TrimSpace(line)})
		}
	}

	page := "# Mount options\n\nFor `rfs mount -o`, `mount -t rfs -o` and `/etc/fstab`. [coherence.md](../user/coherence.md#options-that-change-it) says how they change what programs see.\n" +
		"`transport=` takes each value of [`transport.mode`](../admin/rdma.md#choose).\n\n" + reference.Head("option", "meaning")
	var documented []string
	for _, o := range append(options, unlisted...) {
		page += reference.Row("`"+strings.ReplaceAll(o[0], ", ", "`, `")+"`", o[1])
		documented = append(documented, regexp.MustCompile(`[a-z_]+=?`).FindAllString(o[0], -1)...)
	}
	reference.Check(t, "mount-options.md", page)

	_, err := mount.ParseOptions(mount.Options{}, "unknown", false)
	_, known, ok := strings.Cut(err.Error(), "the options are ")
	if !ok {
		t.Fatalf("%q does not list the options", err)
	}
	for name := range strings.FieldsSeq(known) {
		if !slices.Contains(documented, name) {
			t.Errorf("the mount option %s is neither in mountHelp nor in this test", name)
		}
	}
}
