//go:build linux

package main

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// variant is one way to connect the two LANs.
type variant struct {
	// open makes a world whose LANs are about to be connected. Its processes are those that carry packets.
	open func(ctx context.Context, l line, p programs) (bed, error)
	// processes is how many there are.
	processes int
}

// bed is a world to measure in.
type bed struct {
	world     *netlab.World
	processes []*netlab.Process
	delays    []*delay // of its line
	profiled  bool     // processes write profiles at their end
	// checkPath is an error if packets take another path than that of the variant.
	checkPath func(context.Context) error
}

// Names of the variants, for the command line and the table.
const (
	none      = "none"
	wireguard = "wireguard-go"
	meshd     = "meshd"
	openvpn   = "openvpn"
	earlier   = "meshd-earlier"
	// These are meshdACL and meshdNoAVX2 of that revision. Only the section cpu has these variants.
	earlierACL    = "meshd-earlier-acl"
	earlierNoAVX2 = "meshd-earlier-no-avx2"
)

// gateways compares ways to connect two sites.
var gateways = suite{
	name: "gateways", target: "make bench", bind: true, small: true, plot: true,
	groups: []group{{order: []string{none, wireguard, tailscale, nebula, openvpn, meshd}, baseline: wireguard}},
	variants: map[string]variant{
		none:      {open: plain(upNone)},
		wireguard: {open: plain(upWireGuard), processes: 2},
		tailscale: {open: plain(upTailscale), processes: 2},
		nebula:    {open: plain(upNebula), processes: 2},
		meshd:     mesh{}.variant(),
		openvpn:   {open: plain(upOpenVPN), processes: 2},
	},
}

// withEarlier is gateways with one more variant: the meshd of another revision.
func withEarlier(program string) suite {
	s, g := gateways, gateways.groups[0]
	g.order = append(slices.Clone(g.order), earlier)
	s.groups, s.variants = []group{g}, maps.Clone(s.variants)
	for name, m := range map[string]mesh{earlier: {}, earlierACL: {acl: true}, earlierNoAVX2: {godebug: withoutAVX2}} {
		s.variants[name] = variant{processes: 2, open: func(ctx context.Context, l line, p programs) (bed, error) {
			p.meshd = program
			return m.open(ctx, l, p)
		}}
	}
	return s
}

// upTimeout bounds how long a variant may take to carry the first packet.
const upTimeout = 30 * time.Second

// The two hosts between which everything is measured.
const (
	near = "host1"
	far  = "host2"
)

// side is one of the two gateways.
type side struct {
	host, underlay, lan string
	nextHop             string // the address of the router, on a line
	far                 *side
}

// sides are the gateways of topology.
func sides() []*side {
	a := &side{host: "gw1", underlay: "198.18.0.90", nextHop: "198.18.0.1", lan: "192.168.1.0/24"}
	b := &side{host: "gw2", underlay: "198.18.1.90", nextHop: "198.18.1.1", lan: "192.168.2.0/24", far: a}
	a.far = b
	return []*side{a, b}
}

// underlay has the addresses of the gateways. The range is that for benchmarks (RFC 2544); meshd opens no TLS
// connection to a private address of a relay.
var underlay = netip.MustParsePrefix("198.18.0.0/23")

// topology has two routers on an underlay and one host on the LAN behind each;
// every interface has the MTU 1500.
func topology() netlab.Topology {
	t := netlab.Topology{Nets: []netlab.Net{{Name: "underlay", Prefixes: []netip.Prefix{underlay}}}}
	for i, s := range sides() {
		n, number := fmt.Sprint(i+1), byte(i+1)
		lan := netip.MustParsePrefix(s.lan)
		router, host := netip.AddrFrom4([4]byte{192, 168, number, 1}), netip.AddrFrom4([4]byte{192, 168, number, 10})
		t.Nets = append(t.Nets, netlab.Net{Name: "lan" + n, Prefixes: []netip.Prefix{lan}})
		t.Hosts = append(t.Hosts,
			netlab.HostSpec{Name: s.host, Interfaces: []netlab.Iface{
				{Net: "underlay", Name: "eth0", Addrs: []netip.Prefix{netip.PrefixFrom(netip.MustParseAddr(s.underlay), underlay.Bits())}},
				{Net: "lan" + n, Name: "eth1", Addrs: []netip.Prefix{netip.PrefixFrom(router, lan.Bits())}},
			}},
			netlab.HostSpec{Name: "host" + n, Gateways: []netip.Addr{router}, Sysctls: tcpSettings, Interfaces: []netlab.Iface{
				{Net: "lan" + n, Name: "eth0", Addrs: []netip.Prefix{netip.PrefixFrom(host, lan.Bits())}},
			}})
	}
	return t
}

// plain is for variants whose routers forward without meshd.
func plain(up func(ctx context.Context, w *netlab.World, p programs) ([]*netlab.Process, error)) func(context.Context, line, programs) (bed, error) {
	return func(ctx context.Context, l line, p programs) (bed, error) {
		t := l.topology()
		for _, s := range sides() {
			t.Host(s.host).Forward = true
		}
		w, err := netlab.Start(ctx, t)
		if err != nil {
			return bed{}, err
		}
		b := bed{world: w, profiled: p.profiles != "", checkPath: func(context.Context) error { return nil }}
		if b.delays, err = l.install(ctx, w); err != nil {
			return b, err
		}
		b.processes, err = up(ctx, w, p)
		return b, err
	}
}

// runAll runs commands on a host; the first that does not work ends it.
func runAll(ctx context.Context, w *netlab.World, host string, commands ...string) error {
	for _, c := range commands {
		args := strings.Fields(c)
		if _, err := w.Host(host).Run(ctx, args[0], args[1:]...); err != nil {
			return err
		}
	}
	return nil
}

// await repeats a command on a host until it works, as long as the process
// that makes it work lives.
func await(ctx context.Context, w *netlab.World, host string, p *netlab.Process, command string) error {
	for {
		err := runAll(ctx, w, host, command)
		if err == nil {
			return nil
		}
		select {
		case <-p.Done():
			return fmt.Errorf("%w: process ended", err)
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", err, ctx.Err())
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func upNone(ctx context.Context, w *netlab.World, _ programs) ([]*netlab.Process, error) {
	for _, s := range sides() {
		via := s.far.underlay
		if slices.Contains(w.Topology().Routers(), wan) {
			via = s.nextHop
		}
		if err := runAll(ctx, w, s.host, fmt.Sprintf("ip route add %s via %s", s.far.lan, via)); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// innerMTU is that of meshd and wireguard-go. OpenVPN cannot have it: in this
// mode it adds 32 bytes of HMAC, 16 of IV, 8 of packet ID and pads to 16, and
// UDP and IPv4 add 28, so that 1420 becomes 1516 on a link of 1500 and 1400
// becomes exactly 1500.
const (
	innerMTU   = 1420
	openvpnMTU = 1400
)

// clamp makes TCP between the LANs fit, as meshd does by itself.
const clamp = `table inet bench {
	chain forward {
		type filter hook forward priority 0;
		tcp flags syn tcp option maxseg size set rt mtu
	}
}
`

// through sends what is for the other LAN into a device, and clamps.
func through(ctx context.Context, w *netlab.World, s *side, device string) error {
	if err := clampMSS(ctx, w, s.host); err != nil {
		return err
	}
	return runAll(ctx, w, s.host, "ip route add "+s.far.lan+" dev "+device)
}

func clampMSS(ctx context.Context, w *netlab.World, host string) error {
	if err := w.Host(host).WriteFile("clamp", []byte(clamp), 0o600); err != nil {
		return err
	}
	return runAll(ctx, w, host, "nft -f clamp")
}

func upWireGuard(ctx context.Context, w *netlab.World, p programs) ([]*netlab.Process, error) {
	return upDevice(ctx, w, p.wireguard)
}

// upDevice runs wireguard-go, or a program that is used like it.
func upDevice(ctx context.Context, w *netlab.World, program string) ([]*netlab.Process, error) {
	var processes []*netlab.Process
	public := make(map[string]string)
	for _, s := range sides() {
		daemon, key, err := startDevice(ctx, w, s.host, program)
		if err != nil {
			return processes, err
		}
		processes = append(processes, daemon)
		public[s.host] = key
	}
	for _, s := range sides() {
		if err := runAll(ctx, w, s.host, "wg set wg0"+devicePeer(public[s.far.host], s.far.underlay, s.far.lan)); err != nil {
			return processes, err
		}
		if err := through(ctx, w, s, "wg0"); err != nil {
			return processes, err
		}
	}
	return processes, nil
}

// startDevice brings wg0 up without peers, and returns its public key.
func startDevice(ctx context.Context, w *netlab.World, host, program string) (_ *netlab.Process, public string, _ error) {
	// The daemon outlives ctx, which bounds its start: the world ends it.
	cmd := w.Host(host).Command(context.WithoutCancel(ctx), program, "-f", "wg0")
	cmd.Env = append(cmd.Environ(), "LOG_LEVEL=error", "WG_PROCESS_FOREGROUND=1")
	daemon, err := w.Host(host).StartCommand(cmd)
	if err != nil {
		return nil, "", err
	}
	key, err := w.Host(host).Run(ctx, "sh", "-ec", "umask 077; wg genkey > key; wg pubkey < key")
	if err != nil {
		return nil, "", err
	}
	if err := await(ctx, w, host, daemon, "wg set wg0 private-key key listen-port 51820"); err != nil {
		return nil, "", fmt.Errorf("%w\n%s", err, daemon.Log())
	}
	return daemon, strings.TrimSpace(key), runAll(ctx, w, host, fmt.Sprintf("ip link set wg0 mtu %d up", innerMTU))
}

// devicePeer returns the arguments of wg set for one peer.
func devicePeer(public, address, allowed string) string {
	return fmt.Sprintf(" peer %s endpoint %s:51820 allowed-ips %s", public, address, allowed)
}

// staticKeyConsent is the option without which OpenVPN 2.7 refuses static keys,
// and which 2.6 does not know.
func staticKeyConsent(ctx context.Context, h *netlab.Host) []string {
	const option = "--allow-deprecated-insecure-static-crypto"
	// The exit status of --version differs between versions; the text decides.
	text, _ := h.Command(ctx, "openvpn", option, "--version").CombinedOutput()
	if strings.Contains(string(text), "Unrecognized option") {
		return nil
	}
	return []string{option}
}

func upOpenVPN(ctx context.Context, w *netlab.World, _ programs) ([]*netlab.Process, error) {
	ends := sides()
	if err := runAll(ctx, w, ends[0].host, "openvpn --genkey secret key"); err != nil {
		return nil, err
	}
	key, err := w.Host(ends[0].host).ReadFile("key")
	if err != nil {
		return nil, err
	}
	if err := w.Host(ends[1].host).WriteFile("key", key, 0o600); err != nil {
		return nil, err
	}
	var processes []*netlab.Process
	consent := staticKeyConsent(ctx, w.Host(ends[0].host))
	for i, s := range ends {
		args := slices.Concat(consent, []string{"--dev", "tun0", "--dev-type", "tun", "--proto", "udp", "--port", "1194", "--remote", s.far.underlay,
			"--ifconfig", fmt.Sprintf("10.99.0.%d", i+1), fmt.Sprintf("10.99.0.%d", 2-i),
			"--secret", "key", "--cipher", "AES-256-CBC", "--auth", "SHA256",
			"--tun-mtu", fmt.Sprint(openvpnMTU), "--mssfix", "0", "--verb", "1"})
		daemon, err := w.Host(s.host).Start(context.WithoutCancel(ctx), "openvpn", args...)
		if err != nil {
			return processes, err
		}
		processes = append(processes, daemon)
	}
	for i, s := range ends {
		// OpenVPN says this when the device has its addresses.
		if err := processes[i].WaitLog(ctx, "UDPv4 link remote"); err != nil {
			return processes, err
		}
		if err := through(ctx, w, s, "tun0"); err != nil {
			return processes, err
		}
	}
	return processes, nil
}
