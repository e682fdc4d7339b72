package bench

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/host"
	"rfs/internal/vfs"
	"rfs/node"
	"rfs/transport"
	"rfs/transport/arena"
	"rfs/transport/wire"
)

// The kinds of requests to the peer: the first byte of a request's header.
const (
	askWrite    = 'w' // pull src
	askRead     = 'r' // fill dst
	askEcho     = 'e' // pull src and fill dst
	askCPU      = 'c' // return the CPU time of the process
	askMachine  = 'm' // return the CPU time of the machine, or 0 if the client has the same boot ID
	askStream   = 's' // return an address for a bare stream
	askPerftest = 'p' // run the server's end of a program of perftest
	askPackets  = 'b' // run the server's end of bare packets
)

var asks = map[string]byte{Write: askWrite, Read: askRead, Echo: askEcho}

type request struct {
	kind byte
	text string // the argument of askMachine, askPerftest and askPackets
}

func (r request) header() []byte { return append([]byte{r.kind}, r.text...) }

// ServeTransport answers the calls of Transport until ctx ends. It calls ready with
// its address, in the form that TransportOptions.Connect takes.
func ServeTransport(ctx context.Context, name, listen string, id config.Identity, ready func(addr string)) error {
	return TransportOptions{Transports: []string{name}, Identity: id}.Serve(ctx, listen, ready)
}

// Serve is ServeTransport with the first of o.Transports, o.Identity and o.DPDK.
func (o TransportOptions) Serve(ctx context.Context, listen string, ready func(addr string)) error {
	if len(o.Transports) == 0 {
		return cli.Usage("no transport to listen on: want tcp, unix, rdma, roce, dpdk or auto")
	}
	cfg := benchConfig(o.Transports[0], 0)
	cfg.DPDK = o.DPDK
	if host, _, _ := net.SplitHostPort(listen); host == roceServer {
		cfg.Devices = []string{host}
	}
	n, err := node.OpenNetwork(cfg, o.Identity, "rfs-bench peer", warnings)
	if err != nil {
		return err
	}
	addr := node.ParseAddr(listen)
	l, err := net.Listen(addr.Network, addr.Address)
	if err != nil {
		return errors.Join(err, n.Close())
	}
	p := &peer{mem: n.Arena, listener: l, bare: barePort(o.DPDK)}
	if addr.Network == "unix" {
		ready("unix:" + l.Addr().String())
	} else {
		ready(l.Addr().String())
	}
	return errors.Join(n.Transport.Serve(ctx, l, p), n.Close())
}

// warnings is the transports' log. It leaves out lower levels, because the results show the rest.
var warnings = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))

// benchConfig returns the default configuration of a client's transport, with an arena of at least the given size.
func benchConfig(name string, bytes int64) config.Transport {
	cfg := config.DefaultClient().Transport
	if cfg.Mode = name; name == "unix" {
		cfg.Mode = "tcp" // the address selects the Unix socket
	}
	cfg.Arena.Bytes = max(bytes, cfg.Arena.Bytes)
	return cfg
}

// A peer is the server's end.
type peer struct {
	mem      *arena.Arena
	listener net.Listener
	bare     string // device for bare packets
}

func (p *peer) ServeRPC(ctx context.Context, r transport.Request) {
	if len(r.Header()) == 0 {
		return // answered with StatusInternal
	}
	var hdr []byte
	var cpu time.Duration
	var err error
	switch kind, text := r.Header()[0], string(r.Header()[1:]); kind {
	case askWrite, askRead, askEcho:
		if err = p.move(ctx, r); err == nil {
			return
		}
	case askCPU:
		cpu, err = host.ProcessCPU()
		hdr = appendCPU(cpu)
	case askMachine:
		if text != vfs.OS.BootID() {
			cpu, err = host.MachineCPU()
		}
		hdr = appendCPU(cpu)
	case askStream:
		hdr, err = p.stream()
	case askPerftest:
		err = servePerftest(ctx, text)
	case askPackets:
		err = p.servePackets(ctx, text)
	default:
		err = fmt.Errorf("request %q: both ends must be of one release", kind)
	}
	if err != nil {
		_ = r.Reply(wire.StatusInternal, []byte(err.Error()), nil, 0)
		return
	}
	_ = r.Reply(wire.StatusOK, hdr, nil, 0)
}

// move pulls the payload that the client lends, and pushes enough bytes to fill the client's receive buffer.
func (p *peer) move(ctx context.Context, r transport.Request) error {
	b, err := p.mem.Get(ctx, max(r.PayloadLen(), r.CapLen()))
	if err != nil {
		return err
	}
	defer b.Release()
	if n := r.PayloadLen(); n > 0 {
		if err := r.Pull(ctx, b, 0, n); err != nil {
			return err
		}
	}
	return r.Reply(wire.StatusOK, nil, b, r.CapLen())
}

func appendCPU(d time.Duration) []byte { return binary.LittleEndian.AppendUint64(nil, uint64(d)) }

func parseCPU(b []byte) (time.Duration, error) {
	if len(b) != 8 {
		return 0, fmt.Errorf("a CPU time of %d bytes: both ends must be of one release", len(b))
	}
	return time.Duration(binary.LittleEndian.Uint64(b)), nil
}

// A peerProcess runs ServeTransport in a process of its own.
type peerProcess struct {
	cmd      *exec.Cmd
	dir      string
	stdin    io.Closer // the process ends when this closes
	addr     string
	identity config.Identity
}

// startPeer runs the command args with --transport, --listen and --key-file added, and
// reads its address from the first line that it prints.
func startPeer(ctx context.Context, name string, args []string) (_ *peerProcess, err error) {
	p := &peerProcess{identity: config.NewIdentity()}
	if p.dir, err = os.MkdirTemp("", "rfs-bench-"); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			p.stop()
		}
	}()
	key := filepath.Join(p.dir, "key")
	if err := p.identity.Write(key); err != nil {
		return nil, err
	}
	listen, err := ownAddress(name, p.dir)
	if err != nil {
		return nil, err
	}
	p.cmd = harness.Command(ctx, args[0], append(args[1:], "--transport", name, "--listen", listen, "--key-file", key)...)
	p.cmd.Stderr = os.Stderr
	if p.stdin, err = p.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	stdout, err := p.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := p.cmd.Start(); err != nil {
		return nil, err
	}
	line, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		return nil, fmt.Errorf("the peer (%s) ended before it served: %w", p.cmd, err)
	}
	p.addr = strings.TrimSpace(line)
	return p, nil
}

func (p *peerProcess) stop() {
	if p.stdin != nil {
		_ = p.stdin.Close()
	}
	if p.cmd != nil && p.cmd.Process != nil {
		_ = p.cmd.Wait()
	}
	_ = os.RemoveAll(p.dir)
}

// ownAddress returns the address on which a peer on this machine listens.
func ownAddress(name, dir string) (string, error) {
	switch name {
	case "unix":
		return "unix:" + filepath.Join(dir, "sock"), nil
	case config.ModeRoCE:
		return net.JoinHostPort(roceServer, "0"), nil
	case "rdma":
		a, err := deviceAddress()
		if err != nil {
			return "", err
		}
		return net.JoinHostPort(a.String(), "0"), nil
	}
	return "127.0.0.1:0", nil
}

const sharedPort = "net_memif0"

// SharedMemory returns a port of DPDK that is connected to the other process through a socket in dir.
func SharedMemory(dir string, server bool) *config.DPDK {
	role, address := "client", "10.0.0.1/24"
	if server {
		role, address = "server", "10.0.0.2/24"
	}
	// A packet carries 4096 bytes of data, and occupies one buffer. The ring has 4096 buffers, so that a buffer has
	// left the other CPU's cache before it is rewritten. With fewer, the two CPUs wait longer for each other.
	device := fmt.Sprintf(sharedPort+",role=%s,socket=%s,socket-abstract=no,bsize=4352,rsize=12", role, filepath.Join(dir, "memif"))
	return &config.DPDK{Devices: []string{device}, Address: []string{address}, MTU: 4400, Memory: config.Size{Bytes: 64 << 20}, NoHuge: true}
}

// With RoCE in software each process needs an address of its own.
const roceClient, roceServer = "127.0.0.1", "127.0.0.2"
