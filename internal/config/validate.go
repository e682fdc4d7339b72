package config

import (
	_ "embed"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Validate returns all errors of c, with one line for each.
func (c *Daemon) Validate() error {
	var p problems
	p.file("cluster.key_file", c.Cluster.KeyFile)
	p.addresses("cluster.meta", c.Cluster.Meta)
	if len(c.Node.Roles) == 0 {
		p.add("node.roles", `is empty: want "meta", "storage" or both`)
	}
	for _, r := range c.Node.Roles {
		if r != RoleMeta && r != RoleStorage {
			p.add("node.roles", fmt.Sprintf(`has %q: want "meta", "storage" or both`, r))
		}
	}
	p.address("node.listen", c.Node.Listen)
	if c.Node.Advertise != "" {
		p.address("node.advertise", c.Node.Advertise)
	}
	if c.Node.FailureDomain == "" || strings.ContainsFunc(c.Node.FailureDomain, func(r rune) bool { return r <= ' ' }) {
		p.add("node.failure_domain", fmt.Sprintf(`is %q: want names separated by /, like "rack7/host42"`, c.Node.FailureDomain))
	}
	p.socket("node.socket", c.Node.Socket)
	p.file("node.state_dir", c.Node.StateDir)
	p.transport(c.Transport)
	p.dpdk(c.Transport.Mode, &c.DPDK)
	if c.Has(RoleMeta) {
		p.meta(c)
	}
	if c.Has(RoleStorage) {
		if c.Storage.ScrubEvery.Duration != 0 {
			p.atLeast("storage.scrub_every", c.Storage.ScrubEvery, time.Hour)
		}
		p.targets(c.Storage.Targets)
	} else if len(c.Storage.Targets) > 0 {
		p.add("storage.target", `is given, but node.roles has no "storage"`)
	}
	if c.HTTP.Listen != "" {
		p.address("http.listen", c.HTTP.Listen)
	}
	p.oneOf("log.level", c.Log.Level, "debug", "info", "warn", "error")
	p.oneOf("log.format", c.Log.Format, "text", "json")
	return errors.Join(p...)
}

// Validate returns all errors of c, with one line for each.
func (c *Client) Validate() error {
	var p problems
	p.addresses("meta", c.Meta)
	p.file("key_file", c.KeyFile)
	p.transport(c.Transport)
	p.dpdk(c.Transport.Mode, &c.DPDK)
	p.atLeast("timeout", c.Timeout, time.Second)
	return errors.Join(p...)
}

// problems collects the errors of a configuration.
type problems []error

func (p *problems) add(key, what string) { *p = append(*p, fmt.Errorf("%s %s", key, what)) }

func (p *problems) meta(c *Daemon) {
	p.file("meta.dir", c.Meta.Dir)
	p.atLeast("meta.target_lease", c.Meta.TargetLease, time.Second)
	p.atLeast("meta.session_lease", c.Meta.SessionLease, 2*time.Second)
	p.between("meta.max_grants", c.Meta.MaxGrants, 0, 1<<30, "0 for the default, or up to 1073741824")
	p.atLeast("rebuild.after", c.Rebuild.After, time.Second)
}

func (p *problems) targets(targets []Target) {
	if len(targets) == 0 {
		p.add("storage.target", `is missing: node.roles has "storage", so give a [[storage.target]] with a dir`)
	}
	for i, t := range targets {
		key := fmt.Sprintf("storage.target[%d]", i)
		p.file(key+".dir", t.Dir)
		if t.Capacity.Bytes != 0 && t.Capacity.Bytes < 64<<20 {
			p.add(key+".capacity", fmt.Sprintf("is %v: want at least 64MiB, or \"0\" for 95%% of the file system", t.Capacity))
		}
		if t.Timeout.Duration != 0 {
			p.atLeast(key+".timeout", t.Timeout, time.Second)
		}
		for j := range i {
			if a, b := filepath.Clean(t.Dir), filepath.Clean(targets[j].Dir); a == b {
				p.add(key+".dir", fmt.Sprintf("is %s, as storage.target[%d].dir is: each target needs a directory of its own", a, j))
			}
		}
	}
}

// fabric checks the traffic class, service level and GID index for RDMA.
func (p *problems) fabric(key string, class, level, gid int) {
	p.between(key+".traffic_class", class, 0, 255, "0 to 255, which is 4 times the DSCP, and the ECN bits")
	p.between(key+".service_level", level, 0, 15, "0 to 15")
	p.between(key+".gid_index", gid, -1, 255, "0 to 255, or -1 for the one that fits")
}

func (p *problems) transport(t Transport) {
	p.oneOf("transport.mode", t.Mode, ModeAuto, ModeRDMA, ModeRoCE, ModeDPDK, ModeTCP)
	if (t.Mode == ModeRDMA || t.Mode == ModeRoCE || t.Mode == ModeDPDK) && t.TLSCert != "" {
		p.add("transport.mode", fmt.Sprintf(`is %q with TLS, and RDMA does not encrypt: use "tcp" or leave tls_cert out`, t.Mode))
	}
	p.between("transport.streams", t.Streams, 0, 16, "1 to 16, or 0 for the default")
	p.fabric("transport", t.TrafficClass, t.ServiceLevel, t.GIDIndex)
	p.between("transport.pkey", t.PKey, 0, 0xffff, "0x1 to 0xffff, or 0 for the first with full membership")
	p.atLeast("transport.ack_timeout", t.AckTimeout, time.Millisecond)
	p.oneOf("transport.poll", t.Poll, PollEvent, PollBusy)
	for i, d := range t.Device {
		key := fmt.Sprintf("transport.device[%d]", i)
		if d.Name == "" {
			p.add(key+".name", "is missing: `rfs net devices` lists the devices")
		}
		class, level, gid := d.Settings(&t)
		p.fabric(key, class, level, gid)
	}
	if t.Arena.Bytes < 32<<20 {
		p.add("transport.arena", fmt.Sprintf("is %v: want at least 32MiB", t.Arena))
	}
	if t.Window.Bytes < 4<<20 || t.Window.Bytes > t.Arena.Bytes {
		p.add("transport.window", fmt.Sprintf("is %v: want 4MiB up to transport.arena, %v", t.Window, t.Arena))
	}
	set := len(slices.DeleteFunc([]string{t.TLSCert, t.TLSKey, t.TLSCA}, func(f string) bool { return f == "" }))
	if set == 0 && t.TLSOptional {
		p.add("transport.tls_optional", "is true without transport.tls_cert, tls_key and tls_ca")
	}
	if set != 0 && set != 3 {
		p.add("transport.tls_cert, tls_key, tls_ca", "go together: give all three, or none for no TLS")
	}
}

func (p *problems) file(key, path string) {
	if path == "" {
		p.add(key, "is empty: want an absolute path")
	} else if !filepath.IsAbs(path) {
		p.add(key, fmt.Sprintf("is %q: want an absolute path", path))
	}
}

func (p *problems) socket(key, path string) {
	p.file(key, path)
	if len(path) > 107 {
		p.add(key, fmt.Sprintf("has %d bytes: the system takes 107 for a Unix socket", len(path)))
	}
}

func (p *problems) address(key, addr string) {
	if path, ok := strings.CutPrefix(addr, "unix:"); ok && strings.HasSuffix(key, "]") {
		p.socket(key, path)
		return
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil || port == "" {
		p.add(key, fmt.Sprintf("is %q: want host:port, like \"10.0.0.1:7440\"", addr))
	} else if _, err := net.LookupPort("tcp", port); err != nil {
		p.add(key, fmt.Sprintf("is %q: the port is not a number from 0 to 65535", addr))
	} else if host == "" && key != "node.listen" && key != "http.listen" {
		p.add(key, fmt.Sprintf("is %q: the host is missing", addr))
	}
}

func (p *problems) addresses(key string, addrs []string) {
	if len(addrs) == 0 {
		p.add(key, "is empty: list the metadata replicas, like [\"meta1:7440\", \"meta2:7440\", \"meta3:7440\"]")
	}
	for i, a := range addrs {
		p.address(fmt.Sprintf("%s[%d]", key, i), a)
		if slices.Index(addrs, a) < i {
			p.add(fmt.Sprintf("%s[%d]", key, i), fmt.Sprintf("is %q again", a))
		}
	}
}

func (p *problems) atLeast(key string, d Duration, least time.Duration) {
	if d.Duration < least {
		p.add(key, fmt.Sprintf("is %v: want at least %v", d, Duration{least}))
	}
}

// between checks that a number is in a range. want describes the range for the error message.
func (p *problems) between(key string, have, least, most int, want string) {
	if have < least || have > most {
		p.add(key, fmt.Sprintf("is %d: want %s", have, want))
	}
}

func (p *problems) oneOf(key, have string, want ...string) {
	if !slices.Contains(want, have) {
		p.add(key, fmt.Sprintf("is %q: want one of %s", have, strings.Join(want, ", ")))
	}
}
