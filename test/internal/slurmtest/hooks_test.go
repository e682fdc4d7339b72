package slurmtest

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A site is a directory with the hooks, their settings, and programs that note their arguments.
type site struct {
	*testing.T
	dir string
}

func newSite(t *testing.T) site {
	s := site{t, t.TempDir()}
	for _, name := range []string{"burst_buffer.lua", "prolog.sh", "epilog.sh", "task_prolog.sh", "broadcast_prolog.sh"} {
		text, err := os.ReadFile("../../../slurm/" + name)
		if err != nil {
			t.Fatal(err)
		}
		s.write(name, strings.ReplaceAll(string(text), "/etc/rfs/", s.dir+"/"))
	}
	s.write("slurm.lua", `rfs.run_as_root = "" rfs.size = "1T"`)
	s.write("slurm.conf", "RFS_WAIT=0 RFS_MOUNT="+s.dir+"/scratch")
	s.program("rfs", `case "$*" in *"--keep 3d"*) echo "/jobs/7~1: ends soon";; esac`)
	return s
}

func (s site) write(name, text string) {
	s.Helper()
	if err := os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o755); err != nil {
		s.Fatal(err)
	}
}

// program makes a program that notes its call, with blanks in an argument as "_", and then runs script.
func (s site) program(name, script string) {
	s.write(name, "#!/bin/bash\necho "+name+` "${@// /_}" >>`+s.dir+"/calls\n"+script)
}

// run returns the output of a command, and whether it succeeded.
func (s site) run(words ...string) (string, bool) {
	s.Helper()
	cmd := exec.CommandContext(s.Context(), words[0], words[1:]...)
	cmd.Dir, cmd.Env = s.dir, []string{"PATH=" + s.dir + ":" + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	if err != nil && !errors.As(err, new(*exec.ExitError)) {
		s.Fatal(err)
	}
	return string(out), err == nil
}

// calls returns the calls since the last time.
func (s site) calls() string {
	text, _ := os.ReadFile(s.dir + "/calls") // there is no file before the first call
	s.write("calls", "")
	return strings.TrimSpace(string(text))
}

func (s site) wantCalls(want ...string) {
	s.Helper()
	if got := s.calls(); got != strings.Join(want, "\n") {
		s.Errorf("calls:\n%s\nwant:\n%s", got, strings.Join(want, "\n"))
	}
}

// hook calls slurm_bb_ and a Lua expression like `pre_run("7")`. It returns the hook's text, and whether it succeeded.
func (s site) hook(call string) (string, bool) {
	s.Helper()
	for _, lua := range []string{"lua5.1", "lua-5.1", "lua"} {
		if _, err := exec.LookPath(lua); err == nil {
			return s.run(lua, "-e", `slurm = {SUCCESS = 0, ERROR = -1, log_error = function() end} dofile("burst_buffer.lua")
				local rc, text = slurm_bb_`+call+` io.write(text or "") os.exit(rc == 0 and 0 or 1)`)
		}
	}
	s.Skip("needs Lua: make deps")
	return "", false
}

func (s site) must(calls ...string) {
	s.Helper()
	for _, call := range calls {
		if text, ok := s.hook(call); !ok {
			s.Fatalf("%s: %s", call, text)
		}
	}
}

// The hooks in their order, with the arguments of Slurm 22.05 and of 24.05 to 26.05. Versions 23.02 and 23.11 lack the two that test.
var lives = map[string][]string{
	"22.05": {
		`job_process("job")`, `setup("7", "5", "6", "(null)", "0", "job")`, `data_in("7", "job")`, `real_size("7")`, `paths("7", "job", "path")`,
		`pre_run("7", "job")`, `post_run("7", "job")`, `data_out("7", "job")`, `job_teardown("7", "job", "false")`,
	},
	"24.05": {
		`job_process("job", "5", "6", {})`, `setup("7", "5", "6", "(null)", "0", "job", {})`, `data_in("7", "job", "5", "6", {})`,
		`test_data_in("7", "job", "5", "6", {})`, `real_size("7", "5", "6", {})`, `paths("7", "job", "path", "5", "6", {})`,
		`pre_run("7", "job", "5", "6", {})`, `post_run("7", "job", "5", "6", {})`, `data_out("7", "job", "5", "6", {})`,
		`test_data_out("7", "job", "5", "6", {})`, `job_teardown("7", "job", "false", "5", "6")`,
	},
}

// The space has no time to live while the job lives, and users' text is never a flag.
func TestTheLifeOfAJob(t *testing.T) {
	for version, hooks := range lives {
		t.Run(version, func(t *testing.T) {
			s := newSite(t)
			s.write("job", `#!/bin/sh
#RFS capacity=2M pool=fast files=5k # a comment

#RFS stage_in source='/my in/$a' \
#RFS          destination=--help
#RFS stage_out source=--config=x destination="/my out" manifest=/m
sbatch <<END
#RFS size=1G
END`)
			s.must(hooks...)
			s.wantCalls(
				"rfs job create --owner=5:6 --pool=fast --size=2097152B --files=5000 -- 7",
				"rfs job stage-in -- 7 /my_in/$a --help",
				"rfs job extend --forever -- 7",
				"rfs job end --keep 3d -- 7",
				"rfs job stage-out --manifest=/m -- 7~1 --config=x /my_out",
				"rfs job end -- 7~1",
				"rfs job end --keep 3d -- 7", // it finds no space, unless data_out could not keep it
			)
		})
	}
}

func TestTheTimeToLiveBeginsAfterTheJob(t *testing.T) {
	for ttl, seconds := range map[string]string{"": "604800", "ttl=3-00:00:00": "259200", "ttl=1h30m": "5400", "ttl=90": "5400", "ttl=1:00:01": "3601"} {
		s := newSite(t)
		s.write("job", "#RFS "+ttl)
		s.must(`setup("7", "5", "6", "", "0", "job")`, `post_run("7", "job")`, `job_teardown("7", "job", "false")`)
		s.wantCalls("rfs job create --owner=5:6 --pool= --size=1099511627776B --files=0 -- 7", "rfs job extend --ttl="+seconds+"s -- 7", "rfs job end --keep 0s -- 7")
	}
}

func TestSbatchRefuses(t *testing.T) {
	s := newSite(t)
	for directive, why := range map[string]string{
		"size=0": "above 0", "files=0": "above 0", "ttl=0": "above 0", "ttl=0s": "above 0", "ttl=-1": "a time like", "ttl=3days2": "a time like",
		"size=lots": "a size like", "size=5": "a size like", "files=1,000": "a number like", "size=": "no value", "sise=1G": "unknown key",
		"ttl=8d": "at most 7d", "size=2T": "at most 1T", "capacity=2T pool=p": "at most 1T",
		"capacity=1M pool=p size=1G":                    "more than capacity",
		"capacity=1.5G pool=p":                          "whole number",
		"capacity=1Gi pool=p":                           "whole number",
		"capacity=1G\tpool=p":                           "without quotes and tabs",
		"size=1G # capacity=1M":                         "not in paths or comments",
		"size=1G pool=p":                                "belong together",
		"size=1G\n#RFS size=2G":                         "twice",
		"size=1G\n \n#RFS capacity=1G pool=p":           "Slurm ignores it",
		"size=1G\ndate\n#RFS stage_out source=a":        "Slurm ignores it",
		"size=1G\n#RFS:files=1":                         "a blank",
		"stage_in source=/a source=/b destination=d":    "twice",
		"stage_in source=/a":                            "needs source=PATH and destination=PATH",
		"stage_in source=~/a destination=d":             "%u",
		"stage_in source=$HOME/a destination=d":         "variables",
		"stage_in source=/a/*.dat destination=d":        "* is not expanded",
		"stage_in source='/a destination=d":             "not closed",
		"stage_in source=a destination=d":               "%d/a",
		"stage_in source=/a destination=d/../..":        "in the job's space",
		"stage_out source=a destination=--help":         "relative",
		"stage_out source=a destination=s3://b":         "manifest",
		"stage_out source=a destination=https://b/c":    "s3://BUCKET",
		"stage_out source=a destination=/b manifest=-x": "relative",
	} {
		s.write("job", "#!/bin/sh\n#RFS "+directive)
		if text, ok := s.hook(`job_process("job")`); ok || !strings.Contains(text, why) {
			t.Errorf("#RFS %s: taken: %v, %q: want %q", directive, ok, text, why)
		}
	}
	s.wantCalls() // slurmctld holds locks
}

// The batch script's prolog broadcasts, and goes on after a failure. The prologs of steps do nothing.
func TestBroadcast(t *testing.T) {
	s := newSite(t)
	refuses := func(directive, why string) {
		t.Helper()
		s.write("job", "#RFS broadcast "+directive)
		if text, ok := s.hook(`job_process("job")`); ok || !strings.Contains(text, why) {
			t.Errorf("#RFS broadcast %s: taken: %v, %q: want %q", directive, ok, text, why)
		}
	}
	refuses("source=/a", "has not set broadcasts up")
	s.write("slurm.lua", "rfs.broadcast = true")
	for directive, why := range map[string]string{"": "needs source=PATH", "source=../a": "in the job's space", "source=/%u": "not replaced", "path=a": "unknown key"} {
		refuses(directive, why)
	}
	s.write("job", "#RFS broadcast source='/my $(model)'\n#RFS broadcast source=--help")
	s.must(`job_process("job")`, `paths("7", "job", "path")`)
	paths, _ := s.run("cat", "path")
	s.write("slurm.conf", "PATH="+s.dir+":$PATH")
	s.program("rfs", "echo export A=b; echo it failed >&2; exit 1")
	prolog := func(env ...string) (string, bool) {
		return s.run(slices.Concat([]string{"env", "SLURM_JOB_ID=7"}, env, strings.Split(strings.TrimSpace(paths), "\n"), []string{"sh", "broadcast_prolog.sh"})...)
	}
	if out, ok := prolog(); !ok || !strings.HasPrefix(out, "print export A=b\nprint it failed\n") {
		t.Errorf("the prolog succeeds: %v, and says %q", ok, out)
	}
	s.wantCalls("rfs job broadcast --quiet -- 7 /my_$(model)", "rfs job broadcast --quiet -- 7 --help")
	prolog("SLURM_STEP_ID=0")
	s.wantCalls()
}

func TestRelativePathsBeginInTheWorkingDirectory(t *testing.T) {
	s := newSite(t)
	s.write("job", "#RFS stage_in source=-in destination=d")
	s.must(`job_process("job", "5", "6", {work_dir = "/w"})`, `data_in("7", "job", "5", "6", {work_dir = "/w"})`)
	s.wantCalls("rfs job stage-in -- 7 /w/-in d")
}

func TestNothingIsStagedAsRoot(t *testing.T) {
	s := newSite(t)
	s.write("job", "#RFS stage_in source=/a destination=d")
	for _, call := range []string{`job_process("job", "0", "0", {})`, `setup("7", "0", "0", "", "0", "job")`} {
		if text, ok := s.hook(call); ok || !strings.Contains(text, "root") {
			t.Errorf("%s: %v, %q", call, ok, text)
		}
	}
	s.wantCalls()
}

func TestStatusTakesNoFlags(t *testing.T) {
	s := newSite(t)
	s.must(`get_status()`, `get_status("--help")`, `get_status("5", "6")`, `get_status("5", "6", "--config=x")`)
	s.wantCalls("rfs job ls", "rfs job show -- --help", "rfs job ls", "rfs job show -- --config=x")
}

func TestAReasonFitsIntoARowOfSqueue(t *testing.T) {
	s := newSite(t)
	s.write("job", "#RFS stage_in source=/a destination=d")
	s.program("rfs", `printf 'rfs: 2 have failed:\n  a\n  b\n' >&2; exit 1`)
	if text, ok := s.hook(`data_in("7", "job")`); ok || text != "rfs: 2 have failed: a b" {
		t.Errorf("the hook says %q, and has succeeded: %v", text, ok)
	}
}

func TestResultsThatWereNotCopiedStay(t *testing.T) {
	s := newSite(t)
	s.write("job", "#RFS stage_out source=a destination=/b")
	s.program("rfs", `[ $2 = end ] && echo "/jobs/7~1: ends soon"`)
	if _, ok := s.hook(`data_out("7", "job")`); ok {
		t.Error("a copy that failed counts")
	}
	s.wantCalls("rfs job end --keep 3d -- 7", "rfs job stage-out -- 7~1 a /b")
	s.must(`job_teardown("7", "job", "true")`)
	s.wantCalls("rfs job end --keep 0s -- 7")
}

func TestResultsThatMayReplaceEachOtherStay(t *testing.T) {
	for second, stays := range map[string]bool{"/out": true, "/./out//b/": true, "/out2": false} {
		s := newSite(t)
		s.write("job", "#RFS stage_out source=a destination=/out\n#RFS stage_out source=b destination="+second)
		s.must(`data_out("7", "job")`)
		want := []string{"rfs job end --keep 3d -- 7", "rfs job stage-out -- 7~1 a /out", "rfs job stage-out -- 7~1 b " + second}
		if !stays {
			want = append(want, "rfs job end -- 7~1")
		}
		s.wantCalls(want...)
	}
}

func TestResultsOutlastAKeepOfZero(t *testing.T) {
	s := newSite(t)
	s.write("slurm.lua", `rfs.run_as_root = "" rfs.keep = "0s"`)
	s.write("job", "#RFS stage_out source=a destination=/b")
	s.program("rfs", `echo "/jobs/7~1: ends soon"`)
	s.must(`data_out("7", "job")`)
	s.wantCalls("rfs job end --keep 3600s -- 7", "rfs job stage-out -- 7~1 a /b", "rfs job end -- 7~1")
}

func TestAJobStartsUnlessItsSpaceIsGone(t *testing.T) {
	s := newSite(t)
	for code, want := range map[string]bool{"3": true, "4": false} {
		s.program("rfs", "exit "+code)
		if _, ok := s.hook(`pre_run("7", "job")`); ok != want {
			t.Errorf("after exit code %s the job starts: %v", code, ok)
		}
	}
}

// Job 9 is the last task of array 9. Its prolog stops that task alone.
func TestAJobWithoutASpaceDoesNotRun(t *testing.T) {
	s := newSite(t)
	s.program("rfs", "exit 3")
	s.program("logger", "")
	s.program("squeue", "echo 10 9_1; echo 9 9_2")
	s.program("scontrol", "exit 1")
	s.program("scancel", "")
	if out, ok := s.run("env", "SLURM_JOB_ID=9", "sh", "prolog.sh"); !ok {
		t.Errorf("the node is drained: %s", out)
	}
	if calls := s.calls(); !strings.HasSuffix(calls, "scontrol requeue 9_2\nscancel --state=running 9_2") {
		t.Errorf("calls:\n%s", calls)
	}
	if out, ok := s.run("env", "SLURM_JOB_ID=9", "sh", "task_prolog.sh"); ok || !strings.Contains(out, "not mounted") {
		t.Errorf("a task starts: %v, %q", ok, out)
	}
}

func TestPartsOfAJobShareASpaceOnOneNode(t *testing.T) {
	s := newSite(t)
	part := func(id, script string) []string {
		s.run("env", "SLURM_HET_JOB_ID=7", "SLURM_JOB_ID="+id, "sh", script)
		return strings.Fields(s.calls())
	}
	for _, id := range []string{"8", "7"} {
		if words := part(id, "prolog.sh"); !slices.Contains(words, "7") || slices.Contains(words, "8") {
			t.Errorf("the prolog of part %s: %v", id, words)
		}
		if out, _ := s.run("env", "SLURM_JOB_ID="+id, "sh", "task_prolog.sh"); !strings.Contains(out, "RFS_JOB_DIR="+s.dir+"/scratch/7\n") {
			t.Errorf("a task of part %s: %s", id, out)
		}
	}
	if words := part("7", "epilog.sh"); len(words) > 0 {
		t.Errorf("while a part runs: %v", words)
	}
	if words := part("8", "epilog.sh"); !slices.Equal(words, []string{"rfs", "umount", "--rmdir", s.dir + "/scratch/7"}) {
		t.Errorf("after the last part: %v", words)
	}
	if left, err := os.ReadDir(s.dir + "/scratch"); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}

// A directory that another node removes takes the mounts on it along.
func TestTheEpilogKeepsADirectoryThatNodesShare(t *testing.T) {
	for findmnt, shared := range map[string]bool{"echo xfs": false, "echo fuse.rfs": true, "echo autofs; echo fuse.rfs": true, "exit 124": true} {
		s := newSite(t)
		s.program("findmnt", findmnt)
		s.run("env", "SLURM_JOB_ID=7", "sh", "prolog.sh")
		s.run("env", "SLURM_JOB_ID=7", "sh", "epilog.sh")
		_, err := os.Stat(s.dir + "/scratch/7")
		if calls := s.calls(); (err == nil) != shared || strings.Contains(calls, "--rmdir") == shared || !strings.Contains(calls, "rfs umount") {
			t.Errorf("%s: the directory: %v; calls:\n%s", findmnt, err, calls)
		}
	}
}

// Since 24.11, Slurm makes neither the directory nor the script of an array's task.
func TestTheTaskOfAnArrayGetsItsScript(t *testing.T) {
	s := newSite(t)
	if err := os.MkdirAll(s.dir+"/hash.7/job.17", 0o700); err != nil {
		t.Fatal(err)
	}
	s.write("hash.7/job.17/script", "#!/bin/sh\n#RFS size=1k\n")
	s.must(`setup("18", "5", "6", "(null)", "0", "./hash.8/job.18/script", {array_job_id = 17})`,
		`paths("19", "./hash.9/job.19/script", "./hash.9/job.19/path", "5", "6", {array_job_id = 17})`)
	if calls := s.calls(); !strings.Contains(calls, "--size=1024B") {
		t.Errorf("calls: %s", calls)
	}
	if text, ok := s.hook(`setup("20", "5", "6", "(null)", "0", "./hash.0/job.20/script", {array_job_id = 0})`); ok {
		t.Errorf("a job without a script, in no array, gets a space: %s", text)
	}
}

func TestAJobAsksToBeSpread(t *testing.T) {
	s := newSite(t)
	s.write("job", "#RFS spread # a directory for each rank\n#RFS size=1K")
	s.must(`job_process("job")`, `setup("7", "5", "6", "", "0", "job")`)
	s.wantCalls("rfs job create --spread --owner=5:6 --pool= --size=1024B --files=0 -- 7")
	for directive, why := range map[string]string{"size=1G spread": "a line of its own", "spread size=1G": "unknown key", "spread=no": "want key=value"} {
		s.write("job", "#RFS "+directive)
		if text, ok := s.hook(`job_process("job")`); ok || !strings.Contains(text, why) {
			t.Errorf("#RFS %s: taken: %v, %q: want %q", directive, ok, text, why)
		}
	}
	s.run("env", "SLURM_JOB_ID=7", "SLURM_JOB_COMMENT=run 3 rfs:spread", "./prolog.sh")
	if calls := s.calls(); !strings.Contains(calls, "--ttl 7d --spread") {
		t.Errorf("the prolog has called:\n%s", calls)
	}
}
