package conf

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// WireGuard is one entry of the list wireguard: a plain WireGuard peer, such as a phone or a router that does not run
// meshd. The peers that have the same Port share one interface and its private key. Every default is filled in.
// The content of key files is in Keys, and only Load reads them.
type WireGuard struct {
	Name         string
	Port         uint16
	Key          string              // the path of the gateway's private key; if empty, meshd generates and stores a key
	PublicKey    wireguard.PublicKey // the peer's key; if zero, meshd generates and stores the peer's keys too
	PresharedKey string              // path; empty: none
	Endpoint     string              // HOST:PORT; empty: the peer initiates
	Keepalive    time.Duration
	Tunnel       Tunnel         // unlike for OpenVPN, the addresses are optional
	Prefixes     []netip.Prefix // the peer's own addresses, or the networks behind the peer
	Priority     uint16         // the priority of the routes for Prefixes
	Until        time.Time      // when the peer's access ends; zero: never

	Keys WireGuardKeys
}

// WireGuardKeys is the content of the key files of an entry; zero where there is none.
type WireGuardKeys struct {
	Private, Preshared wireguard.Secret
}

// DefaultWireGuardPort is the default port for plain peers, as in the examples of wg-quick.
const DefaultWireGuardPort = 51820

// Device is the name of the interface of a port.
func (w *WireGuard) Device() string { return fmt.Sprintf("wg-%d", w.Port) }

// Hosts returns the prefixes of the peer that are single addresses. These are the peer's own addresses, as a phone has them.
func (w *WireGuard) Hosts() []netip.Addr {
	var out []netip.Addr
	for _, p := range w.Prefixes {
		if p.IsSingleIP() {
			out = append(out, p.Addr())
		}
	}
	return out
}

const (
	maxLabel         = 32
	maxKeepalive     = 3600 * time.Second
	defaultKeepalive = 25 * time.Second // for a peer with an endpoint; most NATs and firewalls keep state that long (wg(8))
	wantPublicKey    = "what wg pubkey prints on the other side: 44 characters of base64"
)

// WantUntil describes what ParseUntil reads.
const WantUntil = "the last day in UTC, such as 2030-06-30, or a time, such as 2030-06-30T18:00:00+02:00"

// ParseUntil returns the first time at which a peer has no access.
func ParseUntil(text string) (time.Time, error) {
	if day, err := time.Parse(time.DateOnly, text); err == nil {
		return day.AddDate(0, 0, 1), nil
	}
	end, err := time.Parse(time.RFC3339, text)
	if err != nil || end.IsZero() {
		return time.Time{}, errors.New("not a date")
	}
	return end.UTC(), nil
}

// wireguardPeer is an entry of the list wireguard while the parser reads and checks it.
type wireguardPeer struct {
	WireGuard
	path string // the field of the entry, such as wireguard[1]
}

// at returns the field of one of the entry's keys, such as wireguard[1].port.
func (w *wireguardPeer) at(key string) string { return w.path + "." + key }

// wireguard reads the list wireguard, and checks its entries against each other.
func (p *parser) wireguard(n *yaml.Node, field string) []*wireguardPeer {
	var list []*wireguardPeer
	p.List(n, field, "a list of peers, each with \"name:\" and \"prefixes:\"", wireguard.MaxPeers, func(n *yaml.Node, field string) {
		w := &wireguardPeer{path: field}
		w.Port = DefaultWireGuardPort
		w.Tunnel.MTU = wireguard.DefaultMTU
		p.wireguardPeer(w, n)
		if n.Kind != yaml.MappingNode {
			return
		}
		if w.Endpoint != "" && !p.Written(w.at("keepalive")) {
			w.Keepalive = defaultKeepalive
		}
		list = append(list, w)
	})
	for i, w := range list {
		for _, other := range list[:i] {
			p.checkPeers(w, other)
		}
	}
	return list
}

// wireguardPeer reads the keys of one entry into w.
func (p *parser) wireguardPeer(w *wireguardPeer, n *yaml.Node) {
	r := &p.Reader
	p.Mapping(n, w.path, "the keys of a peer, such as \"name: phone-anna\"",
		yamldoc.Required("name", fmt.Sprintf("\"name:\" with 1 to %d letters, digits, \".\", \"_\" or \"-\", such as phone-anna", maxLabel), p.label(&w.Name)),
		yamldoc.Optional("publicKey", yamldoc.Parsed(r, &w.PublicKey, wantPublicKey, wireguard.ParsePublicKey)),
		yamldoc.Optional("presharedKey", p.Path(&w.PresharedKey)),
		yamldoc.Optional("endpoint", p.Matched(&w.Endpoint, "HOST:PORT, such as 203.0.113.7:51820 or router30.example.org:51820", func(text string) bool {
			addr, name, problem := parseEndpoint(text)
			return problem == "" && (addr.IsValid() || name != "")
		})),
		yamldoc.Optional("keepalive", p.duration(&w.Keepalive, 0, maxKeepalive)),
		yamldoc.Optional("until", yamldoc.Parsed(r, &w.Until, WantUntil, ParseUntil)),
		yamldoc.Optional("port", yamldoc.Number(r, &w.Port, 1, math.MaxUint16)),
		yamldoc.Optional("key", p.Path(&w.Key)),
		yamldoc.Optional("tunnel", func(n *yaml.Node, f string) { p.tunnelEnds(&w.Tunnel, n, f) }),
		yamldoc.Optional("mtu", yamldoc.Number(r, &w.Tunnel.MTU, minMTU, maxMTU)),
		yamldoc.Required("prefixes", "\"prefixes:\" with the peer's own address or what is behind it, such as 192.168.30.0/24",
			func(n *yaml.Node, f string) { w.Prefixes = p.attachedPrefixes(n, f) }),
		yamldoc.Optional("priority", yamldoc.Number(r, &w.Priority, 0, math.MaxUint16)),
	)
}

// tunnelEnds reads the addresses of both ends inside a WireGuard tunnel.
func (p *parser) tunnelEnds(t *Tunnel, n *yaml.Node, field string) {
	p.Mapping(n, field, "\"local:\" and \"peer:\" below it",
		yamldoc.Optional("local", p.hostAddr(&t.Local, false)),
		yamldoc.Optional("peer", p.hostAddr(&t.Peer, false)),
		yamldoc.Optional("local6", p.hostAddr(&t.Local6, true)),
		yamldoc.Optional("peer6", p.hostAddr(&t.Peer6, true)),
	)
	if !p.Broken(field) {
		p.checkAddrPair(field, "local", "peer", t.Local, t.Peer)
		p.checkAddrPair(field, "local6", "peer6", t.Local6, t.Peer6)
	}
}

// label reads the name of a peer. The name goes into file names and commands, so it must not begin with "." or "-".
func (p *parser) label(out *string) yamldoc.Read {
	want := fmt.Sprintf("1 to %d letters, digits, \".\", \"_\" or \"-\", such as phone-anna", maxLabel)
	return p.Matched(out, want, func(text string) bool {
		return text != "" && len(text) <= maxLabel && hasOnlyNameCharacters(text) && text[0] != '.' && text[0] != '-'
	})
}

// checkPeers reports a name, a key, an address or a prefix that a shares with the earlier entry b. Entries with the same
// port share an interface, so they must have the same private key and MTU.
func (p *parser) checkPeers(a, b *wireguardPeer) {
	twice := func(key, value string) {
		p.Fault(a.at(key), fmt.Sprintf("%s is already in line %d", value, p.Line(b.at(key))), "each "+key+" once")
	}
	if a.Name != "" && a.Name == b.Name {
		twice("name", a.Name)
	}
	if !a.PublicKey.IsZero() && a.PublicKey == b.PublicKey {
		twice("publicKey", a.PublicKey.String())
	}
	if a.Port == b.Port {
		if a.Key != b.Key {
			p.Fault(a.path, fmt.Sprintf("shares port %d with %s, which has another \"key:\"", a.Port, b.path), "one key for a port, or a \"port:\" of its own")
		}
		if a.Tunnel.MTU != b.Tunnel.MTU {
			p.Fault(a.path, fmt.Sprintf("shares port %d with %s, which has another \"mtu:\"", a.Port, b.path), "one mtu for a port, or a \"port:\" of its own")
		}
	}
	for _, x := range a.Tunnel.PeerAddrs() {
		if slices.Contains(b.Tunnel.PeerAddrs(), x) {
			field := cmp.Or(fieldIfWritten(p, a.at("tunnel")), a.at("prefixes"))
			p.Fault(field, fmt.Sprintf("%v is an address of %s too", x, b.path), "an address of its own for each peer")
		}
	}
	p.checkOverlap(a.at("prefixes"), a.Prefixes, b.at("prefixes"), b.Prefixes)
}

// fieldIfWritten returns field if the file has that field, and otherwise "".
func fieldIfWritten(p *parser, field string) string {
	if p.Written(field) {
		return field
	}
	return ""
}

// checkWireGuard reports conflicts of the peers with the mesh's device, port and interface, with the OpenVPN entries
// (routers), and with announce.
func (p *parser) checkWireGuard(c *Config, list []*wireguardPeer, routers []*attachment) {
	if len(list) == 0 {
		return
	}
	if c.Device != core.DeviceTUN {
		p.Fault("wireguard", fmt.Sprintf("does not work with device: %s", c.Device), "device: tun, or no peers")
	}
	for _, w := range list {
		at := cmp.Or(fieldIfWritten(p, w.at("port")), w.path)
		if w.Port == cmp.Or(c.Port, core.DefaultPort) {
			p.Fault(at, fmt.Sprintf("port %d is used by the mesh", w.Port), "another port, such as 51820")
		}
		if w.Device() == c.Interface {
			p.Fault(at, w.Device()+" is the interface of the mesh", "another port")
		}
		for _, a := range routers {
			if a.Name == w.Name {
				p.Fault(w.at("name"), fmt.Sprintf("%s is the name of %s too", w.Name, a.path), "a name of its own")
			}
			if a.Transport == openvpn.UDP && a.Listen.Port() == w.Port {
				p.Fault(at, fmt.Sprintf("port %d is also used by %s", w.Port, a.path), "another port")
			}
			if a.Device == w.Device() {
				p.Fault(at, fmt.Sprintf("%s is the interface of %s too", a.Device, a.path), "another port")
			}
			p.checkOverlap(w.at("prefixes"), w.Prefixes, a.at("prefixes"), Outermost(append(a.Routed(), a.Prefixes...)))
		}
		// The gateway announces a peer's prefixes only while the peer is up, so announce must not overlap them.
		// TakesFrom permits one overlap: a single address within a larger announced LAN, as for a phone.
		for _, prefix := range w.Prefixes {
			for _, r := range c.Routes {
				if core.TakesFrom(prefix, r.Prefix) {
					p.Fault(w.at("prefixes"), fmt.Sprintf("%v overlaps %v of announce in line %d", prefix, r.Prefix, p.Line("announce")),
						"it only here; it is announced while the peer is up")
				}
			}
		}
	}
}

// readWireGuardKeys reads the key files of an entry and notes what is wrong with them.
func (p *parser) readWireGuardKeys(w *wireguardPeer) {
	read := func(key, path string) wireguard.Secret {
		if path == "" {
			return wireguard.Secret{}
		}
		text, problem, want := readFile(path, secretFile)
		if problem != "" {
			p.Fault(w.at(key), path+": "+problem, want)
			return wireguard.Secret{}
		}
		s, err := wireguard.ParseSecret(string(bytes.TrimSpace(text)))
		if err != nil {
			p.Fault(w.at(key), path+": "+err.Error(), "the file that wg genkey or wg genpsk writes")
		}
		return s
	}
	w.Keys = WireGuardKeys{Private: read("key", w.Key), Preshared: read("presharedKey", w.PresharedKey)}
	if w.PublicKey == w.Keys.Private.Public() && !w.PublicKey.IsZero() {
		p.Fault(w.at("publicKey"), "is that of this gateway", "the peer's")
	}
}
