package vyos

import (
	"crypto/tls"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/tunnelconf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// Router describes a VyOS router to print commands for. The router has one attachment, or two attachments to two gateways.
// The gateway's settings come first, and VyOS cannot match all of them. So validate refuses a setting that the router's
// version lacks or that cannot work, and Warnings lists the settings that work but are unwise.
type Router struct {
	Version  Version
	Tunnels  []Tunnel       // the preferred one first
	Prefixes []netip.Prefix // the prefixes of the mesh, without those behind the router
	// BFD selects static routes that a BFD session monitors (VyOS 1.4 and 1.5), in place of the check script.
	// The gateways then need a BFD daemon, because meshd does not speak BFD.
	BFD bool
}

// Tunnel is an attachment of meshd.yaml, plus the further facts that the router's commands need.
// The embedded settings describe the gateway's end: Tunnel.Local is the gateway's address, and Tunnel.Peer is the router's.
type Tunnel struct {
	conf.OpenVPN
	// Gateway is the address or name under which the router reaches the gateway.
	// With TCPConnect it may be empty.
	Gateway string
	// Interface is vtunN.
	Interface string
	// Fingerprint is the fingerprint of the gateway's certificate. CA is the PEM certificate of the CA that issued the
	// certificates of both ends. If a value is empty, the commands say what to fill in. Only the TLS modes use them.
	Fingerprint string
	CA          []byte
	// Secrets are printed in full. If Secrets is nil, the commands say what to fill in.
	Secrets *Secrets
}

// Secrets are keys that router and gateway share.
type Secrets struct {
	Static openvpn.StaticKey // of mode static
	Wrap   openvpn.StaticKey // of tls-crypt
}

// Format writes [redacted] for every verb.
func (s Secrets) Format(f fmt.State, _ rune) { fmt.Fprint(f, "[redacted]") }

// Bounds of VyOS, from its interface definitions.
const (
	maxInterval     = 600 * time.Second // keep-alive interval
	maxFailureCount = 1000              // keep-alive failure-count
)

// validate finds everything that the router cannot do or that cannot work.
func (r *Router) validate() inputerr.List {
	var all inputerr.List
	if r.BFD && r.Version < V14 {
		all = append(all, refusal("", fmt.Sprintf("vyos %v has no static routes with bfd", r.Version), "leave --bfd out: the check script does the same everywhere"))
	}
	for i := range r.Tunnels {
		c := tunnelCheck{router: r, tunnel: &r.Tunnels[i]}
		c.checkAll()
		all = append(all, c.found...)
	}
	return append(all, r.conflicts()...)
}

// conflicts returns the problems that do not depend on the VyOS version: an invalid interface name, a conflict between
// two tunnels, and a prefix of the mesh that lies behind the router itself.
func (r *Router) conflicts() inputerr.List {
	var all inputerr.List
	for i := range r.Tunnels {
		t := &r.Tunnels[i]
		if !isInterface(t.Interface) {
			all = append(all, refusal(t.Name, fmt.Sprintf("%q is not the name of an openvpn interface on vyos", t.Interface), "--interface vtun1 or another number"))
		}
		for j := range i {
			all = append(all, r.pairConflicts(j, i)...)
		}
		// t.Prefixes are the networks behind the router, and r.Prefixes are the prefixes that the router sends to the mesh.
		for _, own := range t.Prefixes {
			for _, p := range r.Prefixes {
				if own.Bits() <= p.Bits() && own.Contains(p.Addr()) {
					all = append(all, refusal(t.Name, fmt.Sprintf("%v is behind the router itself (%v), and is to be sent to the mesh", p, own), "remove it from --prefix"))
				}
			}
		}
	}
	return all
}

// tunnelCheck collects in found the reasons why the router cannot be the other end of one tunnel.
type tunnelCheck struct {
	router *Router
	tunnel *Tunnel
	found  inputerr.List
}

func (c *tunnelCheck) refuse(fix, format string, args ...any) {
	c.found = append(c.found, refusal(c.tunnel.Name, fmt.Sprintf(format, args...), fix))
}

// checkAll runs all checks of the tunnel.
func (c *tunnelCheck) checkAll() {
	t, v := c.tunnel, c.router.Version
	if _, problem, fix := digestWord(v, t.Auth); problem != "" {
		c.refuse(fix, "%s", problem)
	}
	if t.Tunnel.Local6.IsValid() && v == V12 {
		c.refuse("remove local6 and peer6, or upgrade the router to vyos 1.3", "vyos 1.2 has no ipv6 addresses in a tunnel")
	}
	if v == V12 && t.Compression != openvpn.FramingNone && t.Compression != openvpn.FramingLZO {
		c.refuse("\"compression: none\", or \"compression: lzo\"", "openvpn of vyos 1.2 may be older than compression %v", t.Compression)
	}
	c.checkGateway()
	c.checkKeepalive()
	if t.Mode == conf.ModeStatic {
		c.checkStaticKey()
	} else {
		c.checkTLS()
	}
}

// isInterface reports whether name is "vtun" and a number, and fits the length of a Linux interface name (IFNAMSIZ).
func isInterface(name string) bool {
	number, ok := strings.CutPrefix(name, "vtun")
	return ok && number != "" && len(name) <= 15 && strings.Trim(number, "0123456789") == ""
}

// checkGateway checks the gateway's address, to which the router sends.
func (c *tunnelCheck) checkGateway() {
	t := c.tunnel
	if t.Gateway == "" {
		if t.Transport != openvpn.TCPConnect {
			c.refuse("--gateway ADDRESS, as the router reaches this gateway", "the configuration does not say at which address the router reaches the gateway (listen: %s)", listenText(t.Listen))
		}
		return
	}
	addr, err := netip.ParseAddr(t.Gateway)
	if err != nil {
		return // a name
	}
	if addr.Is6() && c.router.Version == V12 {
		c.refuse("--gateway with the ipv4 address", "vyos 1.2 has no tunnel over ipv6")
	}
	if addr == t.Tunnel.Local || addr == t.Tunnel.Local6 {
		c.refuse("--gateway with the address outside of the tunnel", "%v is the address inside the tunnel", addr)
	}
	for _, p := range c.router.Prefixes {
		if p.Contains(addr) {
			c.refuse("another --gateway address, or remove that prefix (--prefix)", "the gateway's address %v lies in %v, which the router would send into the tunnel: a routing loop", addr, p)
		}
	}
}

func (c *tunnelCheck) checkKeepalive() {
	t := c.tunnel
	if t.Ping > maxInterval {
		c.refuse("\"ping: 10s\"", "ping %v is longer than vyos can have it (%v)", t.Ping, maxInterval)
	}
	if t.PingRestart < 2*t.Ping {
		c.refuse(fmt.Sprintf("\"pingRestart: %v\" or more", max(time.Minute, 3*t.Ping)), "pingRestart %v leaves no room for a lost ping (ping: %v): the tunnel would restart again and again", t.PingRestart, t.Ping)
	}
	if t.failureCount(c.router.Version) > maxFailureCount {
		c.refuse("a shorter pingRestart", "pingRestart %v is longer than vyos %v can have it", t.PingRestart, c.router.Version)
	}
}

// failureCount returns the value of "keep-alive failure-count" that gives the tunnel's PingRestart. VyOS 1.2 multiplies
// the value by the ping interval, and later releases take it as seconds.
func (t *Tunnel) failureCount(v Version) int {
	if v == V12 {
		return int(math.Ceil(t.PingRestart.Seconds() / t.Ping.Seconds()))
	}
	return int(t.PingRestart.Seconds())
}

func (c *tunnelCheck) checkStaticKey() {
	if c.tunnel.KeyDirection != openvpn.DirectionNone {
		c.refuse("\"keyDirection: none\"",
			"vyos uses static keys without direction, and this end has direction %v: neither would understand the other",
			c.tunnel.KeyDirection)
	}
	if c.tunnel.Cipher == openvpn.CipherBlowfishCBC && c.router.Version == V14 {
		return // the commands set no cipher, and VyOS 1.4 then uses BF-CBC
	}
	if _, problem, fix := cipherWord(c.router.Version, c.tunnel.Cipher); problem != "" {
		c.refuse(fix, "%s", problem)
	}
}

// checkTLS refuses the TLS settings that VyOS cannot match. Over TCP, VyOS wants the TLS client to be the end that connects.
func (c *tunnelCheck) checkTLS() {
	t, v := c.tunnel, c.router.Version
	switch {
	case t.Mode == conf.ModeTLSServer && t.Transport == openvpn.TCPConnect:
		c.refuse("\"transport: tcp-listen\", or \"mode: tls-client\"", "vyos takes \"tls role active\" over tcp only if the router connects")
	case t.Mode == conf.ModeTLSClient && t.Transport == openvpn.TCPListen:
		c.refuse("\"transport: tcp-connect\", or \"mode: tls-server\"", "vyos takes \"tls role passive\" over tcp only if the router listens")
	}
	switch {
	case t.TLS.Wrap == openvpn.WrapAuth:
		fix := "\"wrap: tls-crypt\""
		if v == V12 {
			fix = "\"wrap: none\""
		}
		c.refuse(fix, "vyos takes a tls-auth key for a site-to-site tunnel and then does not use it; this end would wait for ever")
	case t.TLS.Wrap == openvpn.WrapCrypt && v == V12:
		c.refuse("\"wrap: none\"", "vyos 1.2 has no tls-crypt")
	}
	if t.TLS.MinVersion >= tls.VersionTLS13 && v == V12 {
		c.refuse("\"minVersion: 1.2\"", "vyos 1.2 has no tls 1.3")
	}
	c.checkTLSCipher()
}

// checkTLSCipher checks that the router has the tunnel's cipher. If the tunnel names no cipher, the router must be able
// to negotiate one of the gateway's data ciphers.
func (c *tunnelCheck) checkTLSCipher() {
	t, v := c.tunnel, c.router.Version
	if t.Cipher != "" {
		if _, problem, fix := cipherWord(v, t.Cipher); problem != "" {
			c.refuse(fix, "%s", problem)
		}
		return
	}
	if v <= V13 {
		c.refuse("\"cipher: AES-256-CBC\", which is for peers that do not negotiate", "openvpn of vyos %v does not negotiate a cipher between two ends, and this end has no \"cipher:\"", v)
		return
	}
	isOffered := func(d openvpn.Cipher) bool { return slices.Contains(tunnelconf.DefaultDataCiphers, d) }
	if t.DataCiphers != nil && !slices.ContainsFunc(t.DataCiphers, isOffered) {
		c.refuse("AES-256-GCM in dataCiphers, or \"cipher:\" as well",
			"the router offers %s, and dataCiphers has none of them", tunnelconf.JoinCiphers(tunnelconf.DefaultDataCiphers))
	}
}

// pairConflicts returns the settings that tunnels i and j have in common, but must not share on one router.
func (r *Router) pairConflicts(i, j int) inputerr.List {
	var all inputerr.List
	a, b := &r.Tunnels[i], &r.Tunnels[j]
	add := func(fix, format string, args ...any) {
		all = append(all, refusal(b.Name, fmt.Sprintf(format, args...), fix))
	}
	if a.Interface == b.Interface {
		add("--interface vtunN for each", "both tunnels are %s on the router", a.Interface)
	}
	sameProtocol := (a.Transport == openvpn.UDP) == (b.Transport == openvpn.UDP)
	if p := r.localPort(i); p != 0 && p == r.localPort(j) && sameProtocol {
		add("another port in \"remote:\" of one of them", "both tunnels use port %d of the router; each needs its own", p)
	}
	sameAddr := func(x, y netip.Addr) bool { return x.IsValid() && x == y }
	if sameAddr(a.Tunnel.Peer, b.Tunnel.Peer) || sameAddr(a.Tunnel.Peer6, b.Tunnel.Peer6) {
		add("other addresses in \"tunnel:\" of one of them", "both tunnels have the same address on the router")
	}
	if sameAddr(a.Tunnel.Local, b.Tunnel.Local) || sameAddr(a.Tunnel.Local6, b.Tunnel.Local6) {
		add("other addresses in \"tunnel:\" of one of them", "both tunnels have the same far address, so that no check can tell them apart")
	}
	if a.Secrets != nil && b.Secrets != nil && !a.Secrets.Static.IsZero() && a.Secrets.Static == b.Secrets.Static {
		add("openvpn --genkey secret FILE makes another one", "both tunnels have the same static key; each needs its own")
	}
	return all
}

// localPort returns the router's port in tunnel i, or 0 if the router connects from any port. If the gateway's entry has
// "remote:", that setting names the port. Otherwise the gateway accepts any port, and localPort chooses the same number
// as the gateway's port. It adds one if an earlier tunnel of the router has that number.
func (r *Router) localPort(i int) uint16 {
	t := &r.Tunnels[i]
	switch {
	case t.Transport == openvpn.TCPListen:
		return 0 // vyos refuses a local port with tcp-active
	case t.Remote != "":
		_, port := splitHost(t.Remote)
		return port
	}
	port := t.Listen.Port()
	for j := range i {
		if r.localPort(j) == port {
			port++
		}
	}
	return port
}

// splitHost splits a "remote:" that package conf has validated: HOST, HOST:PORT or ADDRESS. The default port is OpenVPN's.
func splitHost(remote string) (host string, port uint16) {
	if addr, err := netip.ParseAddr(strings.Trim(remote, "[]")); err == nil {
		return addr.String(), tunnelconf.DefaultPort
	}
	host, text, found := strings.CutLast(remote, ":")
	if !found {
		return remote, tunnelconf.DefaultPort
	}
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return remote, tunnelconf.DefaultPort
	}
	return strings.Trim(host, "[]"), uint16(n)
}

func listenText(a netip.AddrPort) string {
	if !a.Addr().IsValid() {
		return ":" + strconv.Itoa(int(a.Port()))
	}
	return a.String()
}

// Warnings describes the settings that work, but are weak, obsolete or surprising.
func (r *Router) Warnings() []string {
	var all []string
	for _, t := range r.Tunnels {
		add := func(format string, args ...any) { all = append(all, t.Name+": "+fmt.Sprintf(format, args...)) }
		if t.Mode == conf.ModeStatic {
			add("static keys have no forward secrecy and end with openvpn 2.8; docs/openvpn.md says how to move to TLS")
		}
		if t.ExitNotify && t.Mode == conf.ModeStatic && r.Version <= V13 {
			add("exitNotify ends the openvpn of vyos %v whenever the gateway stops, and the router does not restart it; remove it", r.Version)
		}
		if t.Mode == conf.ModeTLSClient && r.Version == V12 {
			add("openvpn 2.3 as tls server has no key exchange in common with the gateway; if \"openvpn --version\" on the router says 2.3, only mode tls-server works here")
		}
		if t.Cipher == openvpn.CipherBlowfishCBC || t.Cipher == openvpn.CipherTripleDESCBC {
			add("cipher %s is breakable after some gigabytes; AES-256-CBC costs nothing on both ends", t.Cipher)
		}
		if t.Cipher == openvpn.CipherNone {
			add("cipher none sends everything in clear")
		}
		if t.Auth == openvpn.DigestMD5 {
			add("digest MD5 is obsolete")
		}
		if r.Version >= V14 && t.Mode != conf.ModeStatic && t.Cipher != "" && !tunnelconf.IsGCM(t.Cipher) {
			add("the router negotiates, so that the data goes with one of %s and not with %s",
				tunnelconf.JoinCiphers(tunnelconf.DefaultDataCiphers), t.Cipher)
		}
	}
	if len(r.Tunnels) == 2 {
		all = append(all, pairWarnings(&r.Tunnels[0], &r.Tunnels[1])...)
	}
	return all
}

// pairWarnings warns if the priorities or prefixes of a router's two tunnels do not suit a failover. The router prefers a.
// The mesh prefers the tunnel with the lower priority value, and both must prefer the same tunnel.
func pairWarnings(a, b *Tunnel) []string {
	var all []string
	switch {
	case a.Priority == b.Priority:
		all = append(all, fmt.Sprintf("%s and %s have the same priority %d, so that the mesh may use the one while the router uses the other; want a lower priority for the preferred one", a.Name, b.Name, a.Priority))
	case a.Priority > b.Priority:
		all = append(all, fmt.Sprintf("the mesh prefers %s (priority %d) and the router %s (priority %d); want the preferred one first", b.Name, b.Priority, a.Name, a.Priority))
	}
	if !sameSet(a.Prefixes, b.Prefixes) {
		all = append(all, fmt.Sprintf("%s and %s do not announce the same prefixes; only what both announce survives the loss of one", a.Name, b.Name))
	}
	return all
}

func sameSet(a, b []netip.Prefix) bool {
	order := func(list []netip.Prefix) []netip.Prefix {
		return slices.SortedFunc(slices.Values(list), netip.Prefix.Compare)
	}
	return slices.Equal(order(a), order(b))
}
