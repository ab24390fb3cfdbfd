//go:build integration

package mesh

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
)

// deadline is testwait.Deadline in seconds, for ping and timeout.
var deadline = fmt.Sprint(testwait.Deadline.Seconds())

// namespace is a host of a laboratory as a host.Host: this machine's programs, with files
// and a network of its own.
type namespace struct {
	*netlab.Host
	t *testing.T
}

func (n namespace) Close() error { return nil }

func (n namespace) Run(ctx context.Context, c host.Command) (host.Output, error) {
	// A shell on the host looks for the program, or this machine's would be found.
	cmd := n.Command(ctx, "/bin/sh", append([]string{"-c", `exec "$@"`, "sh"}, c.Args...)...)
	cmd.Env = append(os.Environ(), "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C")
	var out, errOut bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.Stdin, &out, &errOut
	err := cmd.Run()
	if exit, ran := errors.AsType[*exec.ExitError](err); ran {
		err = &host.ExitError{Host: n.Name(), Args: c.Args, Code: exit.ExitCode(), Tail: strings.Split(strings.TrimSpace(errOut.String()), "\n")}
	}
	return host.Output{Stdout: out.String(), Stderr: errOut.String()}, err
}

func (n namespace) ReadFile(_ context.Context, name string) ([]byte, error) {
	return n.Host.ReadFile(name)
}

func (n namespace) Stat(_ context.Context, name string) (out host.Info, err error) {
	return out, n.Do(func() error {
		info, err := os.Lstat(name)
		if err != nil {
			return err
		}
		sys := info.Sys().(*syscall.Stat_t)
		out = host.Info{Mode: info.Mode(), Size: info.Size(), UID: int(sys.Uid), GID: int(sys.Gid)}
		return nil
	})
}

func (n namespace) WriteFile(ctx context.Context, name string, data []byte, mode fs.FileMode) error {
	return n.Upload(ctx, name, bytes.NewReader(data), int64(len(data)), mode)
}

func (n namespace) Upload(_ context.Context, name string, r io.Reader, _ int64, mode fs.FileMode) error {
	data, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	return n.Do(func() error {
		return errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name+".new", data, 0o600), os.Chmod(name+".new", mode), os.Rename(name+".new", name))
	})
}

func (n namespace) Remove(_ context.Context, name string) error {
	return n.Do(func() error {
		if err := os.Remove(name); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	})
}

// systemctl is as much of it as units of one command need.
const systemctl = `#!/bin/sh
verb=$1; for unit; do :; done
file=/etc/systemd/system/$unit run=/run/netlab/$unit
field() { sed -n "s/^$1=//p" "$file"; }
case $verb in
show)
	[ -e "$file" ] && echo LoadState=loaded || echo LoadState=not-found
	[ -e "$run.enabled" ] && echo UnitFileState=enabled || echo UnitFileState=disabled
	[ -e "$run.active" ] && echo ActiveState=active || echo ActiveState=inactive ;;
enable) : > "$run.enabled" ;;
disable) rm -f "$run.enabled" ;;
restart) "$0" stop "$unit" && "$0" start "$unit" ;;
start)
	if grep -q ^Type=oneshot "$file"; then eval "$(field ExecStart)" || exit; : > "$run.active"; exit; fi
	eval "setsid $(field ExecStart) < /dev/null > $run.log 2>&1 & echo \$! > $run.active"
	for i in $(seq 2400); do /usr/local/bin/meshd status > /dev/null 2>&1 && exit; sleep 0.05; done
	cat "$run.log" >&2; exit 1 ;;
stop)
	if grep -q ^Type=oneshot "$file"; then eval "$(field ExecStop)"
	else pid=$(cat "$run.active"); kill "$pid"; while [ -e "/proc/$pid/exe" ]; do sleep 0.05; done; fi
	[ "$(field RuntimeDirectoryPreserve)" = yes ] || for dir in $(field RuntimeDirectory); do rm -rf "/run/$dir"; done
	rm -f "$run.active" ;;
esac
`

// privately gives the host files of its own in the place of this machine's.
const privately = `set -e
for dir in /etc /usr/local /var/lib; do
	own=/run/netlab/files$dir; mkdir -p "$own/upper" "$own/work"
	mount -t overlay overlay -o "lowerdir=$dir,upperdir=$own/upper,workdir=$own/work" "$dir"
done
rm -rf /var/lib/meshd /var/lib/kubeinit /etc/meshd /usr/local/bin/meshd /etc/systemd/system/meshd.service
mkdir -p /etc/systemd/system
cat > /usr/local/bin/systemctl
chmod 755 /usr/local/bin/systemctl
`

// Three machines without a gateway get meshd, create a mesh and join it. A rollback restores their previous state.
// Only systemd is replaced by a script.
func TestRealMeshOfSingleMachines(t *testing.T) {
	c := newCloud(t)
	c.inv.Host("b").Roles = []inventory.Role{inventory.ControlPlane} // a worker never becomes an issuer
	w := c.startUnderlay()
	m := c.moveInto(w)
	before := map[string]string{}
	for name, h := range c.hosts {
		before[name] = h.(namespace).look()
	}
	steps := Join(c.inv, c.hosts, m)
	e := &phase.Executor{Hosts: c.hosts}
	began := time.Now()
	if _, err := e.Apply(t.Context(), steps); err != nil {
		t.Fatal(err)
	}
	if err := Await(t.Context(), c.inv, c.hosts); err != nil {
		t.Fatal(err)
	}
	t.Logf("three machines are a mesh after %v", time.Since(began).Round(time.Millisecond))
	if len(c.recovery) != 1 {
		t.Errorf("recovery secrets: %v", c.recovery)
	}
	for _, from := range c.inv.Hosts {
		for _, to := range c.inv.Hosts {
			if _, err := w.Host(from.Name).Run(t.Context(), "ping", "-n", "-c", "1", "-w", deadline, "-I", from.NodeIP.String(), to.NodeIP.String()); err != nil {
				t.Error(err)
			}
		}
	}
	c.givePods(e)
	if m := mustFind(t, c); len(m.Outside) > 0 || m.Issuer != "a" || m.Founds {
		t.Errorf("afterwards: %+v", m)
	}
	if r, err := e.Apply(t.Context(), steps); err != nil || len(r.Changes()) > 0 {
		t.Errorf("another time: %v, %v", r.Changes(), err)
	}
	c.addSecondIssuer(e, m)
	c.moveAllHosts(e)
	// The second issuer is reset, and comes back under its name after the founder has restarted.
	if _, err := e.Undo(t.Context(), nil, []string{"b"}); err != nil {
		t.Fatal(err)
	}
	c.on("a", "systemctl", "restart", "meshd.service")
	again := mustFind(t, c)
	again.Program = m.Program
	if _, err := e.Apply(t.Context(), Join(c.inv, c.hosts, again)); err != nil {
		t.Fatal(err)
	}
	c.addSecondIssuer(e, m)
	c.loseIssuers(e, m)
	if _, err := e.Undo(t.Context(), nil, []string{"c", "b", "a"}); err != nil {
		t.Fatal(err)
	}
	for i := range c.inv.Hosts {
		c.move(i, "198.18.0")
	}
	for name, was := range before {
		if diff := cmp.Diff(was, c.hosts[name].(namespace).look()); diff != "" {
			t.Errorf("%s after reset: -before +after:\n%s", name, diff)
		}
	}
}

// startUnderlay starts the hosts of the inventory in one LAN.
func (c *cloud) startUnderlay() *netlab.World {
	topology := netlab.Topology{Nets: []netlab.Net{{Name: "underlay", Prefixes: []netip.Prefix{netip.MustParsePrefix("198.18.0.0/24")}}}}
	for i, h := range c.inv.Hosts {
		at := netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, 0, byte(i + 1)}), 24)
		uplink := netlab.Iface{Net: "underlay", Name: "eth0", Addrs: []netip.Prefix{at}}
		topology.Hosts = append(topology.Hosts, netlab.HostSpec{Name: h.Name, Interfaces: []netlab.Iface{uplink}})
		c.inv.Hosts[i].SSH.Address = at.Addr().String()
	}
	return netlabtest.Start(c.t, topology)
}

// moveInto replaces the simulated hosts by those of a laboratory, and returns the configuration that gives them the real meshd.
func (c *cloud) moveInto(w *netlab.World) *Config {
	t := c.t
	t.Helper()
	meshd, err := meshlab.Build(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(meshd)
	if err != nil {
		t.Fatal(err)
	}
	for name := range c.hosts {
		n := namespace{w.Host(name), t}
		prepare := host.Command{Args: []string{"sh", "-c", privately}, Stdin: strings.NewReader(systemctl)}
		if _, err := n.Run(t.Context(), prepare); err != nil {
			t.Fatal(err)
		}
		c.hosts[name] = n
	}
	m := mustFind(t, c)
	program := action.Content{
		SHA256: fmt.Sprintf("%x", sha256.Sum256(text)), Size: int64(len(text)),
		Open: func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(text)), nil },
	}
	m.Program = func(string) action.Content { return program }
	m.Recovery = func(mesh, secret string) error {
		c.recovery[mesh] = secret
		return nil
	}
	return m
}

// The control plane is at home, behind a NAT without a forwarded port, so its tickets have only a private address. The worker
// is a rented server, which does not send to such an address.
//
//	a 192.168.1.10 ── router 203.0.113.1 ── b 203.0.113.20
func TestRentedWorkerJoinsAControlPlaneBehindANAT(t *testing.T) {
	c := newCloud(t)
	c.inv.Hosts = c.inv.Hosts[:2]
	delete(c.hosts, "c")
	c.inv.Host("a").SSH.Address = "192.168.1.10"
	c.inv.Host("b").SSH.Address = "203.0.113.20"
	prefixes := func(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text)} }
	in := func(net, address string) netlab.Iface {
		return netlab.Iface{Net: net, Name: net, Addrs: prefixes(address)}
	}
	via := func(address string) []netip.Addr { return []netip.Addr{netip.MustParseAddr(address)} }
	w := netlabtest.Start(t, netlab.Topology{
		Nets: []netlab.Net{{Name: "home", Prefixes: prefixes("192.168.1.0/24")}, {Name: "wan", Prefixes: prefixes("203.0.113.0/24")}},
		Hosts: []netlab.HostSpec{
			{Name: "a", Interfaces: []netlab.Iface{in("home", "192.168.1.10/24")}, Gateways: via("192.168.1.1")},
			{Name: "router", Interfaces: []netlab.Iface{in("wan", "203.0.113.1/24"), in("home", "192.168.1.1/24")}, Forward: true},
			{Name: "b", Interfaces: []netlab.Iface{in("wan", "203.0.113.20/24")}, Gateways: via("203.0.113.1")},
		},
	})
	const nat = `table ip home {
		chain out { type nat hook postrouting priority srcnat; oifname wan masquerade fully-random; }
		chain in { type filter hook forward priority 0; iifname wan ct state new drop; }
	}`
	if _, err := w.Host("router").Run(t.Context(), "nft", nat); err != nil {
		t.Fatal(err)
	}
	m := c.moveInto(w)
	// The worker is added later, so the control plane does not have it among its seeds.
	alone := *c.inv
	alone.Hosts = c.inv.Hosts[:1]
	e := &phase.Executor{Hosts: c.hosts}
	if _, err := e.Apply(t.Context(), Join(&alone, c.hosts, m)); err != nil {
		t.Fatal(err)
	}
	later := mustFind(t, c)
	later.Program = m.Program
	if _, err := e.Apply(t.Context(), Join(c.inv, c.hosts, later).Without(func(s phase.Step) bool { return s.Host == "a" })); err != nil {
		t.Fatal(err)
	}
	if err := Await(t.Context(), c.inv, c.hosts); err != nil {
		t.Fatal(err)
	}
	c.on("b", "ping", "-n", "-c", "1", "-w", deadline, "-I", "10.77.0.2", "10.77.0.1")
}

// moveAllHosts gives all hosts new addresses while meshd is stopped, as a cloud's stop and start does. The corrected inventory
// heals the mesh. Private addresses are no endpoints, so the second move changes only the seeds.
func (c *cloud) moveAllHosts(e *phase.Executor) {
	ctx := c.t.Context()
	for _, network := range []string{"192.168.7", "192.168.8"} {
		for _, h := range c.inv.Hosts {
			c.on(h.Name, "systemctl", "stop", "meshd.service")
		}
		for i := range c.inv.Hosts {
			c.move(i, network)
		}
		for _, h := range c.inv.Hosts {
			c.on(h.Name, "systemctl", "start", "meshd.service")
		}
		split := Inspect(ctx, c.inv, c.hosts)
		if unreachablePairs(split.seen) == nil || len(split.AddressProblems(ctx, "apply")) != 3 {
			c.t.Fatalf("%s: the mesh is whole, or status says %v", network, split.AddressProblems(ctx, "apply"))
		}
		p, err := e.Plan(ctx, split.AddressSteps())
		if err != nil || !Restarts(p) {
			c.t.Fatalf("%s: plan %v, %v", network, p, err)
		}
		began := time.Now()
		if _, err := e.Apply(ctx, split.AddressSteps()); err != nil {
			c.t.Fatal(err)
		}
		if err := Await(ctx, c.inv, c.hosts); err != nil {
			c.t.Fatalf("%s: %v", network, err)
		}
		c.t.Logf("the mesh in %s.0/24 is whole after %v", network, time.Since(began).Round(time.Millisecond))
		healed := Inspect(ctx, c.inv, c.hosts)
		if p, err := e.Plan(ctx, healed.AddressSteps()); err != nil || p.Changes() > 0 || len(healed.AddressProblems(ctx, "apply")) > 0 {
			c.t.Errorf("%s: afterwards: %v, %v", network, p, err)
		}
	}
}

// move gives the host with an index its address in another /24.
func (c *cloud) move(i int, network string) {
	h := &c.inv.Hosts[i]
	c.on(h.Name, "ip", "address", "del", h.SSH.Address+"/24", "dev", "eth0")
	h.SSH.Address = fmt.Sprintf("%s.%d", network, i+1)
	c.on(h.Name, "ip", "address", "add", h.SSH.Address+"/24", "brd", "+", "dev", "eth0")
}

// loseIssuers resets the founder, and later both issuers. The mesh gets two issuers again each time.
func (c *cloud) loseIssuers(e *phase.Executor, joined *Config) {
	ctx := c.t.Context()
	check := func(err error) {
		c.t.Helper()
		if err != nil {
			c.t.Fatal(err)
		}
	}
	inspect := func() State { return Inspect(ctx, c.inv, c.hosts) }
	apply := func(steps func(*inventory.Inventory, map[string]host.Host, *Config) phase.List) {
		c.t.Helper()
		m := mustFind(c.t, c)
		m.Program = joined.Program
		_, err := e.Apply(ctx, steps(c.inv, c.hosts, m))
		check(err)
		check(Await(ctx, c.inv, c.hosts))
	}
	recoverOn := func(want string) {
		c.t.Helper()
		s := inspect()
		if got := s.NewRootHost(); got != want {
			c.t.Fatalf("the new root CA goes to %q, want %s", got, want)
		}
		check(s.Recover(ctx, want, []string{c.recovery[s.Name()], testRecovery}))
		check(s.CollectSecrets(ctx, joined.Recovery))
	}

	_, err := e.Undo(ctx, nil, []string{"a"})
	check(err)
	if got := Inspect(ctx, c.inv, map[string]host.Host{"b": c.hosts["b"], "c": c.hosts["c"]}).NewRootHost(); got != "" {
		c.t.Errorf("%s would replace the root CA of a founder that is only unreachable", got)
	}
	apply(Join)
	if got := Inspect(ctx, c.inv, map[string]host.Host{"a": c.hosts["a"], "b": c.hosts["b"]}).NewRootHost(); got != "a" {
		c.t.Errorf("without c, which is no issuer, the new root CA goes to %q, want a", got)
	}
	recoverOn("a")
	c.addSecondIssuer(e, joined)

	_, err = e.Undo(ctx, nil, []string{"a", "b"})
	check(err)
	down := c.hosts["b"]
	delete(c.hosts, "b")
	if got := inspect().NewRootHost(); got != "" {
		c.t.Errorf("%s would replace the root CA while an issuer is only unreachable", got)
	}
	if got := inspect().ForRestore().NewRootHost(); got != "c" {
		c.t.Errorf("a restore without b replaces the root CA on %q, want c", got)
	}
	c.hosts["b"] = down
	recoverOn("c")
	apply(Join)
	apply(Steps)
	if s := inspect(); len(s.Issuers()) != 2 || s.hostForLostRoot() != "" {
		c.t.Errorf("issuers at the end: %q", s.Issuers())
	}

	c.on("c", "sh", "-c", "echo a long passphrase | meshd authority export --yes /run/netlab/root.key")
	_, err = e.Undo(ctx, nil, []string{"a"})
	check(err)
	if got := inspect().NewRootHost(); got != "" {
		c.t.Errorf("%s would replace a root CA whose key is offline", got)
	}

	// A revoked host can return with another address.
	check(RevokeHosts(ctx, c.inv, c.hosts, []string{"a"}))
	check(Issuers{c.hosts["c"]}.CheckName(ctx, "a"))
	c.inv.Host("a").NodeIP = netip.MustParseAddr("10.77.0.9")
	apply(Join)

	// A host that is deleted from the inventory is revoked while it runs.
	shorter := *c.inv
	shorter.Hosts = c.inv.Hosts[1:]
	unlisted, err := FindUnlisted(ctx, &shorter, c.hosts, nil)
	if err != nil || len(unlisted) != 1 || unlisted[0].Name != "a" {
		c.t.Fatalf("unlisted members: %v, %v; want a", unlisted, err)
	}
	ping := host.Command{Args: []string{"ping", "-n", "-c", "1", "-w", "1", "-I", "10.77.0.9", "10.77.0.3"}}
	reaches := func() bool {
		_, err := c.hosts["a"].Run(ctx, ping)
		return err == nil
	}
	testwait.True(c.t, "a reaches c", reaches)
	check(unlisted[0].Revoke(ctx, &shorter, c.hosts))
	testwait.True(c.t, "a no longer reaches c", func() bool { return !reaches() })
	if unlisted, err := FindUnlisted(ctx, &shorter, c.hosts, nil); err != nil || len(unlisted) > 0 {
		c.t.Errorf("after the revocation: %v, %v", unlisted, err)
	}
}

// addSecondIssuer runs the mesh phase of an installation, and waits until a third member knows
// of two issuers.
func (c *cloud) addSecondIssuer(e *phase.Executor, joined *Config) {
	c.t.Helper()
	if err := Await(c.t.Context(), c.inv, c.hosts); err != nil {
		c.t.Fatal(err)
	}
	m := mustFind(c.t, c)
	m.Program = joined.Program
	r, err := e.Apply(c.t.Context(), Steps(c.inv, c.hosts, m))
	if err != nil || len(r.Changes()) != 1 || r.Changes()["mesh/b/issuer"] == nil {
		c.t.Fatalf("%v, %v; want b to become an issuer", r.Changes(), err)
	}
	if m := mustFind(c.t, c); m.SecondIssuer != "" {
		c.t.Errorf("%s would become a third issuer", m.SecondIssuer)
	}
	c.on("c", "timeout", deadline, "sh", "-c", `until [ "$(meshd issuer list)" = "a, b" ]; do sleep 0.2; done`)
}

// givePods has each machine announce its pods, with the routes and the SNAT that nodes get,
// and sends packets of full size between their bridges.
func (c *cloud) givePods(e *phase.Executor) {
	c.t.Helper()
	d, _ := plan.Decide(c.inv, plan.Observed{}, nil, plan.Options{})
	d.MTU = 1420
	b := &builder{inv: c.inv, hosts: c.hosts}
	for _, s := range c.inv.Sites {
		b.addMemberRouteSets(s, d)
	}
	if r, err := e.Apply(c.t.Context(), b.steps); err != nil || len(r.Changes()) != 6 {
		c.t.Fatalf("announce pods: %v, %v", r.Changes(), err)
	}
	bridge := map[string]string{}
	for name, pods := range d.NodeRanges {
		bridge[name] = pods.Addr().Next().String()
		c.on(name, "ip", "link", "add", podnet.Bridge, "type", "bridge")
		c.on(name, "ip", "address", "add", bridge[name]+"/24", "dev", podnet.Bridge)
		c.on(name, "ip", "link", "set", podnet.Bridge, "up")
		files, err := podnet.Files(podnet.NetworkOf(c.inv, d), name)
		if err != nil {
			c.t.Fatal(err)
		}
		for _, f := range files[:3] { // routes, table and the script that loads them
			if err := c.hosts[name].WriteFile(c.t.Context(), f.Path, f.Data, f.Mode); err != nil {
				c.t.Fatal(err)
			}
		}
		c.on(name, podnet.ScriptFile, "up")
	}
	for from := range bridge {
		for to := range bridge {
			if from != to {
				c.on(from, "ping", "-n", "-c", "1", "-w", deadline, "-M", "do", "-s", "1392", "-I", bridge[from], bridge[to])
			}
		}
		c.on(from, podnet.ScriptFile, "check")
	}
	for name := range bridge {
		c.on(name, podnet.ScriptFile, "down")
	}
}

func (c *cloud) on(name string, args ...string) {
	c.t.Helper()
	if _, err := c.hosts[name].Run(c.t.Context(), host.Command{Args: args}); err != nil {
		c.t.Fatal(err)
	}
}

// look describes what joining changes.
func (n namespace) look() string {
	n.t.Helper()
	const script = `find /etc/systemd /etc/meshd /usr/local/bin /var/lib/meshd /run/wireguard /run/meshd 2>/dev/null | sort; ip -o address; ip route; ip -6 route; nft list ruleset; grep -rs . /proc/sys/net/ipv4/conf/*/forwarding /proc/sys/net/ipv6/conf/*/forwarding`
	out, err := n.Run(n.t.Context(), host.Command{Args: []string{"sh", "-c", script}})
	if _, ended := errors.AsType[*host.ExitError](err); err != nil && !ended {
		n.t.Fatal(err)
	}
	return out.Stdout
}

func mustFind(t *testing.T, c *cloud) *Config {
	t.Helper()
	m, err := Find(t.Context(), c.inv, c.hosts)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestMain(m *testing.M) {
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}
