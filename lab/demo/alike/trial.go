//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

const (
	serverDir  = "/etc/openvpn/server/"
	statusFile = "/run/status.log"
	connected  = "Initialization Sequence Completed"
)

// clientNames connect in this order. anna has no root, and stays running during the switch.
var clientNames = []string{"anna", "ben", "north"}

// trial compares OpenVPN and meshd for one server.
//
//	nas .5 .6 ─ 192.168.10.0/24 ─ hub .10 ─ 203.0.113.0/24 ┬ isp .1, with 198.51.100.7
//	                                                       └ anna .21, ben .22, north .23 with 192.168.20.1
type trial struct {
	server            *server
	ca                *authority
	program, commands string

	world   *netlab.World
	bare    string // the hub without a server
	running *netlab.Process
	clients map[string]*netlab.Process

	listeners []net.Listener

	before    observation
	err       error
	leftovers []string
}

func (t *trial) topology() netlab.Topology {
	on := func(net string, addrs ...string) netlab.Iface {
		i := netlab.Iface{Net: net, Name: net + "0"}
		for _, a := range addrs {
			i.Addrs = append(i.Addrs, netip.MustParsePrefix(a))
		}
		return i
	}
	host := func(name string, i netlab.Iface, gateways ...string) netlab.HostSpec {
		h := netlab.HostSpec{Name: name, Interfaces: []netlab.Iface{i}}
		for _, g := range gateways {
			h.Gateways = append(h.Gateways, netip.MustParseAddr(g))
		}
		return h
	}
	hub := host("hub", on("wan", "203.0.113.10/24"), "203.0.113.1")
	hub.Interfaces = append(hub.Interfaces, on("lan", "192.168.10.1/24", "fd10::1/64"))
	hub.Forward = t.server.forwards
	hub.Firewall = t.server.firewall
	isp := host("isp", on("wan", "203.0.113.1/24"))
	isp.Forward = true // a client with redirect-gateway reaches the server through its default gateway
	isp.Routes = []netlab.Route{{Dst: netip.MustParsePrefix(t.server.pool + ".0/24"), Via: hub.Addr(false)}}
	nas := host("nas", on("lan", "192.168.10.5/24", "192.168.10.6/24", "fd10::5/64"), "192.168.10.1", "fd10::1")
	topology := netlab.Topology{Hosts: []netlab.HostSpec{hub, isp, nas}, Nets: []netlab.Net{
		{Name: "wan", Prefixes: on("", "203.0.113.0/24").Addrs}, {Name: "lan", Prefixes: on("", "192.168.10.0/24", "fd10::/64").Addrs},
	}}
	for i, name := range clientNames {
		topology.Hosts = append(topology.Hosts, host(name, on("wan", fmt.Sprintf("203.0.113.%d/24", 21+i)), "203.0.113.1"))
	}
	return topology
}

func (t *trial) shell(ctx context.Context, host, script string) (string, error) {
	return t.world.Host(host).Run(ctx, "sh", "-ec", "PATH=$PWD/bin:$PATH\n"+script)
}

// replace observes OpenVPN, and then meshd.
func (t *trial) replace(ctx context.Context) (err error) {
	t.clients = make(map[string]*netlab.Process)
	if t.world, err = netlab.Start(ctx, t.topology()); err != nil {
		return err
	}
	if err := harness.Steps(ctx, t.install, t.startOpenVPN, t.connect(clientNames...), t.observeOpenVPN); err != nil {
		return fmt.Errorf("with OpenVPN: %w", err)
	}
	return harness.Steps(ctx, t.switchToMeshd, t.connect(clientNames[1:]...), t.compare)
}

func (t *trial) install(ctx context.Context) (err error) {
	hub := t.world.Host("hub")
	_, errHub := t.shell(ctx, "hub", `mkdir bin upper work; ln -s '`+t.program+`' bin/meshd
		mount -t overlay -o "lowerdir=/etc,upperdir=$PWD/upper,workdir=$PWD/work" overlay /etc; mount -t tmpfs tmpfs /var/lib
		rm -rf /etc/meshd /etc/openvpn`)
	_, errISP := t.shell(ctx, "isp", "ip address add 198.51.100.7 dev lo")
	_, errNorth := t.shell(ctx, "north", "ip address add 192.168.20.1 dev lo")
	if err := errors.Join(errHub, errISP, errNorth); err != nil {
		return err
	}
	files := maps.Clone(t.server.files)
	delete(files, "ccd/dora")
	files["crl.pem"] = t.ca.read("pki/crl.pem")
	files["server.conf"] = strings.Join(t.server.lines, "\n") + "\n"
	for option, name := range t.server.inline {
		if t.server.seed%3 == 0 {
			files["server.conf"] += t.ca.inline(option, name)
		} else {
			files["server.conf"] += option + " " + option + ".pem\n"
			files[option+".pem"] = t.ca.read(name)
		}
	}
	for name, text := range files {
		err = errors.Join(err, hub.WriteFile(serverDir+name, []byte(text), 0o644))
	}
	for _, h := range t.world.Topology().Hosts {
		err = errors.Join(err, t.reflectSource(ctx, t.world.Host(h.Name)))
	}
	if err == nil {
		t.bare, err = hub.Snapshot(ctx)
	}
	return err
}

func (t *trial) startOpenVPN(ctx context.Context) (err error) {
	args := append([]string{"--cd", serverDir, "--config", "server.conf"}, t.server.arguments...)
	if t.running, err = t.world.Host("hub").Start(ctx, "openvpn", args...); err != nil {
		return err
	}
	return awaitLog(ctx, t.running, connected, 1)
}

func (t *trial) startClient(ctx context.Context, host, name string) (err error) {
	lines := []string{"client", "dev tun", "nobind", "persist-key", "persist-tun", "connect-retry 1 1", "verb 3"}
	lines = append(lines, t.server.client...)
	if name == "anna" {
		lines = slices.Concat(lines, t.server.anna, []string{"user nobody"})
	}
	text := strings.Join(lines, "\n") + "\n" + t.ca.inline("ca", "pki/ca.crt") +
		t.ca.inline("cert", "pki/issued/"+name+".crt") + t.ca.inline("key", "pki/private/"+name+".key")
	if key := t.server.clientKey; key[0] != "" {
		text += t.ca.inline(key[0], key[1])
	}
	if err := t.world.Host(host).WriteFile(name+".conf", []byte(text), 0o600); err != nil {
		return err
	}
	t.clients[name], err = t.world.Host(host).Start(ctx, "openvpn", "--config", name+".conf")
	return err
}

func (t *trial) connect(names ...string) func(context.Context) error {
	return func(ctx context.Context) error {
		for _, name := range names {
			if err := t.startClient(ctx, name, name); err != nil {
				return err
			}
			if err := awaitLog(ctx, t.clients[name], connected, 1); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
		return nil
	}
}

// switchToMeshd pauses anna meanwhile, so that she reconnects once, and before the other clients.
func (t *trial) switchToMeshd(ctx context.Context) (err error) {
	if _, err := t.shell(ctx, "hub", t.commands); err != nil {
		return err
	}
	anna := t.clients["anna"]
	err = errors.Join(anna.Signal(syscall.SIGSTOP), t.clients["ben"].Stop(ctx), t.clients["north"].Stop(ctx), t.running.Stop(ctx))
	if err != nil {
		return err
	}
	if _, err := t.shell(ctx, "hub", ": >"+statusFile); err != nil {
		return err
	}
	if t.running, err = t.world.Host("hub").Start(ctx, t.program, "run"); err != nil {
		return err
	}
	if err := awaitLog(ctx, t.running, "gateway started", 1); err != nil {
		return err
	}
	if err := errors.Join(anna.Signal(syscall.SIGUSR1), anna.Signal(syscall.SIGCONT)); err != nil {
		return err
	}
	return awaitLog(ctx, anna, connected, 2)
}

// checkAddedAndRevoked installs the CRL and the file of the new client as the scripts of installers do.
func (t *trial) checkAddedAndRevoked(ctx context.Context) error {
	hub := t.world.Host("hub")
	err := hub.WriteFile(serverDir+"crl.pem", []byte(t.ca.read("pki/crl.pem")), 0o644)
	file, hasFile := t.server.files["ccd/dora"]
	if hasFile {
		err = errors.Join(err, hub.WriteFile(serverDir+"ccd/dora", []byte(file), 0o644))
	}
	if err != nil {
		return err
	}
	if err := awaitLog(ctx, t.running, `CN=ben\" is revoked`, 2); err != nil { // the session, and the next handshake
		return err
	}
	ben := t.clients["ben"]
	if strings.Count(ben.Log(), connected) > 1 {
		return errors.New("the revoked client has connected again")
	}
	if err := errors.Join(ben.Stop(ctx), t.startClient(ctx, "ben", "dora")); err != nil {
		return err
	}
	return eventually(ctx, func() error {
		seen := probe(ctx, t.world.Host("ben"), "", t.server.pool+".1")
		if seen == unreachable || hasFile && !strings.HasPrefix(seen, t.server.pool+".230 ") {
			return fmt.Errorf("the added client: %s\n%s", seen, t.clients["dora"].Log())
		}
		return nil
	})
}

func (t *trial) close(ctx context.Context) {
	if t.world == nil {
		return
	}
	for _, l := range t.listeners {
		_ = l.Close()
	}
	if t.err != nil && t.running != nil {
		log := t.running.Log()
		t.err = fmt.Errorf("%w\nThe log of the server ends with:\n%s", t.err, log[max(0, len(log)-1500):])
	}
	if t.err == nil {
		errStop := t.running.Stop(ctx)
		_, errCleanup := t.world.Host("hub").Run(ctx, t.program, "cleanup")
		now, err := t.world.Host("hub").Snapshot(ctx)
		t.err = errors.Join(errStop, errCleanup, err)
		t.leftovers = netlab.DiffSnapshots(t.bare, now)
	}
	t.err = errors.Join(t.err, t.world.Close())
	t.leftovers = append(t.leftovers, t.world.Leftovers()...)
}

var errEnded = errors.New("the process has ended")

func awaitLog(ctx context.Context, p *netlab.Process, text string, times int) error {
	return eventually(ctx, func() error {
		log := p.Log()
		if strings.Count(log, text) >= times {
			return nil
		}
		err := fmt.Errorf("the log lacks %q:\n%s", text, log[max(0, len(log)-1500):])
		select {
		case <-p.Done():
			return errors.Join(errEnded, err)
		default:
			return err
		}
	})
}

// eventually returns the last error of a check that does not succeed in time.
func eventually(ctx context.Context, check func() error) error {
	for end := time.Now().Add(testwait.Deadline); ; {
		err := check()
		if err == nil || errors.Is(err, errEnded) || time.Now().After(end) || sleep.For(ctx, 100*time.Millisecond) != nil {
			return err
		}
	}
}
