package transfer

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"rfs/internal/base/textfile"
	"rfs/transfer/internal/plan"
)

// smallTree makes a directory with three files, an old mtime and a mode that no new directory has.
func smallTree(t *testing.T) string {
	dir, old := t.TempDir(), time.Unix(1_500_000_000, 0)
	for _, name := range []string{"a", "b", "c"} {
		ok(t, os.WriteFile(filepath.Join(dir, name), []byte(name), 0o644))
	}
	ok(t, errors.Join(os.Chmod(dir, 0o751), os.Chtimes(dir, old, old)))
	return dir
}

// Whatever tries came before, the one that completes a staging leaves no journal, and a top directory like the source's.
func TestStagingAfterOtherTries(t *testing.T) {
	interrupted, cancel := context.WithCancel(t.Context())
	cancel()
	tries := map[string]func(Staging){
		"an interrupted plan": func(s Staging) { s.Run(interrupted) },
		"a share of three":    func(s Staging) { s.Shares = 3; s.Run(t.Context()) },
		"a whole run":         func(s Staging) { s.Run(t.Context()) },
		"a whole run and an interrupted one": func(s Staging) {
			s.Run(t.Context())
			s.Run(interrupted)
		},
	}
	for name, try := range tries {
		for _, manifest := range []string{"", "manifest", "to/manifest"} {
			from, dir := smallTree(t), t.TempDir()
			s := Staging{From: from, To: dir + "/to"}
			if manifest != "" {
				s.Manifest = filepath.Join(dir, manifest)
			}
			try(s)
			var r StageResult
			var err error
			for s.Shares = 2; s.Share < 2; s.Share++ {
				r, err = s.Run(t.Context())
				ok(t, err)
			}
			have, err := os.Stat(s.To)
			ok(t, err)
			beside, _ := filepath.Glob(dir + "/*.part-*")
			within, _ := filepath.Glob(dir + "/to/*.part-*")
			if !r.Sealed || have.Mode().Perm() != 0o751 || have.ModTime().Unix() != 1_500_000_000 || len(beside)+len(within) > 0 {
				t.Errorf("after %s, manifest %q: %+v; the top has %v, %v; left: %v %v", name, manifest, r, have.Mode(), have.ModTime(), beside, within)
			}
		}
	}
}

// The notes beside a manifest do not make another destination the copy of the source's top directory.
func TestStagingToAnotherDestination(t *testing.T) {
	project := t.TempDir()
	ok(t, os.Chmod(project, 0o775))
	s := Staging{From: smallTree(t), To: t.TempDir() + "/new", Manifest: t.TempDir() + "/manifest", Shares: 2}
	_, err := s.Run(t.Context())
	ok(t, err)
	s.To, s.Shares = project, 1
	_, err = s.Run(t.Context())
	ok(t, err)
	if info, err := os.Stat(project); err != nil || info.Mode().Perm() != 0o775 {
		t.Errorf("the project's directory: %v, %v", info.Mode(), err)
	}
}

func TestJournalsHaveLimits(t *testing.T) {
	dir := t.TempDir()
	path, line := dir+"/journal", `{"path":"a"}`+"\n"
	ok(t, errors.Join(os.WriteFile(path, []byte(line), 0o600), os.Truncate(path, 1<<40)))
	j, err := openJournal(path)
	ok(t, err)
	longest := strings.Repeat("\x01", maxPath-1) + "\xff"
	ok(t, errors.Join(j.add(Entry{Path: longest, Raw: raw(longest)}), j.end(""), j.f.Close()))
	if j, err = readJournal(path); err != nil || len(j.done) != 2 || !j.ended {
		t.Errorf("a journal that ended in a TiB of zeros, with the longest path: %v", err)
	}

	ok(t, errors.Join(os.Symlink("/dev/zero", dir+"/zero"), syscall.Mkfifo(dir+"/pipe", 0o600)))
	for _, name := range []string{"/zero", "/pipe"} {
		for _, open := range []func(string) (*journal, error){openJournal, readJournal} {
			if _, err := open(dir + name); err == nil || !strings.Contains(err.Error(), name+": the journal is not a regular file") {
				t.Errorf("%s: %v", name, err)
			}
		}
	}
	c := stageCopy{Staging: new(Staging), failed: map[string]bool{}}
	p := plan.New(c.options())
	defer p.Close()
	top, _, err := p.Named(t.Context(), nil, path, true)
	ok(t, err)
	ok(t, top.Into(t.Context(), new(plan.Dir), longest+"x"))
	if ok(t, p.Add(t.Context(), top)); len(p.Steps) > 0 || len(c.result.Failed) != 1 {
		t.Error("a path that is too long is planned")
	}
}

func TestAWSFilesHaveLimits(t *testing.T) {
	many := t.TempDir() + "/many"
	ok(t, os.WriteFile(many, bytes.Repeat([]byte("a = 1\n"), maxAWSLines+1), 0o600))
	for _, name := range []string{"AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"} {
		for _, path := range []string{"/dev/zero", many, os.DevNull} {
			t.Setenv(name, path)
			if _, err := awsConfig(); errors.Is(err, textfile.ErrTooLarge) == (path == os.DevNull) {
				t.Errorf("%s=%s: %v", name, path, err)
			}
		}
	}
}
