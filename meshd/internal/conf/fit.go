package conf

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// This file checks that the keys of the openvpn entries fit together: within an entry, between two entries, and with the
// rest of the configuration.

// checkAttachment reports the keys that an entry lacks for its mode and transport, and the keys that contradict each
// other. It also sets the default name of the interface.
func (p *parser) checkAttachment(a *attachment) {
	need := func(key, want string) {
		if !p.Written(a.at(key)) {
			p.Missing(a.path, key, want)
		}
	}
	if a.Transport == openvpn.TCPConnect {
		need("remote", "\"remote:\" with the address of the router, such as 203.0.113.7:1195")
	} else {
		need("listen", "\"listen:\" with ADDRESS:PORT or :PORT, such as :1195")
	}
	if a.Device == "" && a.Name != "" {
		device := devicePrefix + a.Name
		a.Device = device[:min(len(device), maxName)]
	}
	if a.Fragment > 0 && a.Transport != openvpn.UDP {
		p.Fault(a.at("fragment"), "does not work over tcp", "0, or transport: udp")
	}
	if a.Ping > a.PingRestart {
		p.Fault(a.at("ping"), fmt.Sprintf("%v is longer than pingRestart, %v", a.Ping, a.PingRestart), "a few pings within pingRestart")
	}
	switch a.Mode {
	case ModeStatic:
		p.checkStatic(a, need)
	case ModeTLSServer, ModeTLSClient:
		p.checkTLS(a, need)
	case ModeServer:
		p.checkTLS(a, need)
		p.checkServer(a, need)
	}
	if a.Server != nil && a.Mode != ModeServer {
		p.Fault(a.at("server"), "is valid only in mode server", "mode: server")
	}
}

// checkStatic checks an entry in mode static. need reports a key if it is missing.
func (p *parser) checkStatic(a *attachment, need func(key, want string)) {
	need("key", "\"key:\" with the path of the static key file")
	need("cipher", "\"cipher:\" as the router has it, such as AES-256-CBC")
	for _, key := range []string{"dataCiphers", "tls", "renegotiate"} {
		if p.Written(a.at(key)) {
			p.Fault(a.at(key), "is not valid in mode static", "mode: tls-server or tls-client, or a file without it")
		}
	}
	if strings.HasSuffix(string(a.Cipher), "-GCM") || a.Cipher == openvpn.CipherChaCha20Poly1305 {
		p.Fault(a.at("cipher"), string(a.Cipher)+" is not valid in mode static", "a CBC cipher, such as AES-256-CBC")
	}
}

// checkTLS checks an entry in a mode that uses TLS. need reports a key if it is missing.
func (p *parser) checkTLS(a *attachment, need func(key, want string)) {
	need("tls", "\"tls:\" with cert, key, and ca or peerFingerprints")
	for _, key := range []string{"key", "keyDirection"} {
		if p.Written(a.at(key)) {
			p.Fault(a.at(key), "is valid only in mode static", "keys of the tls modes below \"tls:\"")
		}
	}
}

// checkAttachmentPairs calls checkPair for every two entries.
func (p *parser) checkAttachmentPairs(list []*attachment) {
	for i, a := range list {
		for _, b := range list[:i] {
			p.checkPair(a, b)
		}
	}
}

// checkPair reports a name, an interface, a socket, a peer address or a prefix that a shares with the earlier entry b.
func (p *parser) checkPair(a, b *attachment) {
	twice := func(key, value string) {
		p.Fault(a.at(key), fmt.Sprintf("%s is already in line %d", value, p.Line(b.at(key))), "each "+key+" once")
	}
	switch {
	case a.Name != "" && a.Name == b.Name:
		twice("name", a.Name)
	// Several entries may have DynamicDevice, with which the kernel chooses a free name.
	case a.Device != "" && a.Device == b.Device && a.Device != serverconf.DynamicDevice:
		p.Fault(a.at("device"), fmt.Sprintf("%s is the interface of %s too", a.Device, b.path), "\"device:\" with another name")
	}
	if wantSameSocket(a, b) {
		listen := a.Listen.String()
		if !a.Listen.Addr().IsValid() {
			listen = fmt.Sprintf(":%d", a.Listen.Port())
		}
		twice("listen", listen)
	}
	for _, pair := range [][2]netip.Addr{{a.Tunnel.Peer, b.Tunnel.Peer}, {a.Tunnel.Peer6, b.Tunnel.Peer6}} {
		if pair[0].IsValid() && pair[0] == pair[1] {
			p.Fault(a.at("tunnel"), fmt.Sprintf("%v is the peer of %s too", pair[0], b.path), "addresses of its own for each tunnel")
		}
	}
	p.checkOverlap(a.at("prefixes"), a.notSharedWith(b), b.at("prefixes"), b.Prefixes)
}

// wantSameSocket reports whether two entries listen on the same protocol, port and address.
func wantSameSocket(a, b *attachment) bool {
	x, y := a.Listen, b.Listen
	sameProtocol := (a.Transport == openvpn.UDP) == (b.Transport == openvpn.UDP)
	samePort := x.Port() != 0 && x.Port() == y.Port()
	if !sameProtocol || !samePort {
		return false
	}
	isWildcard := func(addr netip.Addr) bool { return !addr.IsValid() || addr.IsUnspecified() }
	return x.Addr() == y.Addr() || isWildcard(x.Addr()) || isWildcard(y.Addr())
}

// checkAnnounced compares the attachments with the key announce. The gateway announces a router's prefixes only while the
// router is up, so announce must not overlap them. Both kinds of prefixes count towards the limit of maxRoutes.
// checkAnnounced also completes the prefixes of the servers in place; see announceInPlace.
func (p *parser) checkAnnounced(c *Config, list []*attachment) {
	routes := len(c.Routes)
	for _, a := range list {
		if a.Original() != nil { // the host routes its prefixes, so an announced prefix may contain them
			announceInPlace(c, a)
			routes += len(a.Prefixes)
			continue
		}
		routes += len(a.Prefixes)
		for _, prefix := range a.Prefixes {
			for _, r := range c.Routes {
				if r.Prefix.Overlaps(prefix) {
					p.Fault(a.at("prefixes"), fmt.Sprintf("%v overlaps %v of announce in line %d", prefix, r.Prefix, p.Line("announce")),
						"it only here; it is announced while the router is up")
				}
			}
		}
	}
	if len(list) > 0 && routes > maxRoutes {
		p.Fault("openvpn", fmt.Sprintf("%d prefixes together with announce", routes), fmt.Sprintf("at most %d", maxRoutes))
	}
}

// checkDevices reports an entry that takes the mesh's interface, and entries on a gateway without a TUN device.
func (p *parser) checkDevices(c *Config, list []*attachment) {
	for _, a := range list {
		if a.Device == c.Interface {
			p.Fault(a.at("device"), a.Device+" is the interface of the mesh", "another name")
		}
	}
	if len(list) > 0 && c.Device != "tun" {
		p.Fault("openvpn", fmt.Sprintf("does not work with device: %s", c.Device), "device: tun, or no attachments")
	}
}
