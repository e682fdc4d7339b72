package child

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// TestMain lets the test binary be a parent, whose server prints a line and keeps the output open.
func TestMain(m *testing.M) {
	if os.Getenv("RFS_TEST_IS_PARENT") == "" {
		os.Exit(m.Run())
	}
	c := exec.Command("sh", "-c", "echo up; exec tail -f /dev/null")
	c.Stdout = os.Stdout
	if p, err := Start(c); err == nil {
		<-p.Ended()
	}
}

func TestServerEndsWithAKilledParent(t *testing.T) {
	parent := exec.Command(os.Args[0])
	parent.Env = append(os.Environ(), "RFS_TEST_IS_PARENT=1")
	out, _ := parent.StdoutPipe()
	if err := parent.Start(); err != nil {
		t.Fatal(err)
	}
	defer parent.Wait()
	line, err := bufio.NewReader(out).ReadString('\n')
	if parent.Process.Kill(); line != "up\n" {
		t.Fatal(line, err)
	}
	if _, err := io.ReadAll(out); err != nil { // it returns when the server has ended
		t.Error(err)
	}
}

func TestStopReportsOnlyAnEarlyEnd(t *testing.T) {
	p, err := Start(exec.Command("tail", "-f", "/dev/null"))
	if err != nil {
		t.Fatal(err)
	}
	if err := p.Stop(); err != nil {
		t.Error(err)
	}
	if p, err = Start(exec.Command("sh", "-c", "exit 3")); err != nil {
		t.Fatal(err)
	}
	<-p.Ended()
	if err := p.Stop(); err == nil || err.Error() != "sh has ended too early: exit status 3" {
		t.Error(err)
	}
}

func TestFindNamesTheRemedy(t *testing.T) {
	if _, err := Find("sh"); err != nil {
		t.Error(err)
	}
	if _, err := Find("rfs-none"); err == nil || !strings.Contains(err.Error(), "install the package rfs-none") {
		t.Error(err)
	}
}
