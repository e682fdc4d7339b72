package command

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"rfs/bench"
	"rfs/bench/internal/cluster"
	"rfs/bench/internal/sweep"
	"rfs/cgo/dpdk"
	"rfs/internal/cli"
	"rfs/internal/config"
)

// TestMain lets the test binary be rfs-bench: it starts itself as the peer, and as a worker.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && (os.Args[1] == "transport" || os.Args[1] == bench.NamesWorker || os.Args[1] == cluster.WorkerCommand || os.Args[1] == sweep.WorkerCommand) {
		Main()
	}
	os.Exit(m.Run())
}

// transportBench runs the command in this process.
func transportBench(t *testing.T, args ...string) (list []bench.Transfer) {
	t.Helper()
	var out, errs bytes.Buffer
	root := newRoot()
	root.SetOut(&out)
	root.SetErr(&errs)
	root.SetArgs(append([]string{"transport", "--json", "--time", "20ms"}, args...))
	if code := cli.Execute(t.Context(), root); code != 0 {
		t.Fatalf("exit %d: %s", code, &errs)
	}
	if err := json.Unmarshal(out.Bytes(), &list); err != nil {
		t.Fatalf("%v: %s", err, &out)
	}
	return list
}

// Each combination is measured, by the transport that was asked for.
func TestTransport(t *testing.T) {
	list := transportBench(t, "--transport", "tcp,unix", "--size", "64B,1MiB", "--depth", "1,3", "--conns", "2", "--baseline")
	if len(list) != 2*3*2*2 {
		t.Errorf("%d measurements, want 24", len(list))
	}
	for _, r := range list {
		if r.Carrier != r.Transport || r.Calls < int64(r.Depth*r.Conns) || r.CPU <= 0 || r.P50 <= 0 || r.P50 > r.P999 {
			t.Errorf("%#v", r)
		}
		if b := r.Baseline; (b == nil) != (r.Kind == bench.Echo && r.Depth > 1) || b != nil && (b.Bytes < int64(r.Size) || b.CPU <= 0) {
			t.Errorf("%#v beside %#v", b, r)
		}
	}
	var table bytes.Buffer
	bench.TransportTable(&table, list)
	if lines := strings.Split(strings.TrimSpace(table.String()), "\n"); len(lines) != len(list)+1 || !strings.Contains(lines[1], "stream: ") {
		t.Errorf("table:\n%s", &table)
	}
}

// Two processes share memory, for calls and then for bare packets, on ports that are opened and closed for each
// measurement.
func TestPortBaseline(t *testing.T) {
	if !dpdk.Built {
		t.Skip("built without DPDK")
	}
	for _, r := range transportBench(t, "--transport", "dpdk", "--size", "64KiB", "--depth", "2,4", "--kind", "write,read", "--baseline") {
		if b := r.Baseline; r.Carrier != "rdma" || b == nil || b.Name != "packets" || b.Bytes == 0 || b.CPU <= 0 {
			t.Errorf("%#v beside %#v", b, r)
		}
	}
}

// A peer that was started elsewhere is met by its address and the key of both.
func TestTransportConnect(t *testing.T) {
	key := filepath.Join(t.TempDir(), "key")
	if err := config.NewIdentity().Write(key); err != nil {
		t.Fatal(err)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	peer := exec.CommandContext(t.Context(), exe, "transport", "--listen", "127.0.0.1:0", "--key-file", key)
	in, inErr := peer.StdinPipe()
	out, outErr := peer.StdoutPipe()
	if err := errors.Join(inErr, outErr, peer.Start()); err != nil {
		t.Fatal(err)
	}
	addr, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	list := transportBench(t, "--transport", "auto", "--size", "4KiB", "--depth", "1", "--connect", strings.TrimSpace(addr), "--key-file", key)
	if len(list) != 3 || !slices.ContainsFunc(list, func(r bench.Transfer) bool { return r.Kind == bench.Echo && r.Calls > 0 }) {
		t.Errorf("%+v", list)
	}
	_ = in.Close() // and it ends
	if err := peer.Wait(); err != nil {
		t.Error(err)
	}
}

func TestTransportUsage(t *testing.T) {
	root := newRoot()
	var errs bytes.Buffer
	root.SetErr(&errs)
	root.SetArgs([]string{"transport", "--transport", "smoke", "--size", "5MiB", "--depth", "0", "--conns", "0"})
	code := cli.Execute(t.Context(), root)
	for _, want := range []string{`"smoke"`, "5242880", "depth 0", "0 connections"} {
		if code != cli.ExitUsage || !strings.Contains(errs.String(), want) {
			t.Errorf("exit %d, without %s: %s", code, want, &errs)
		}
	}
}
