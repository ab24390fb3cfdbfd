package vyos

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// This file derives the gateway's end of a tunnel from the router's.

// addresses gives the gateway the router's remote ones.
func (e *entry) addresses() {
	if six := e.addrs[1]; six[0].v.IsLinkLocalUnicast() || six[1].v.IsLinkLocalUnicast() {
		line := max(six[0].line, six[1].line)
		if e.addrs[0][0].line == 0 {
			e.refuse(line, "other addresses on both ends, such as fd90::2 and fd90::1", "the addresses in the tunnel are link-local (fe80::), which the gateway cannot route to")
			return
		}
		e.warn(line, "other addresses on both ends, such as fd90::2 and fd90::1, if the tunnel is to carry IPv6", "the IPv6 addresses in the tunnel are link-local (fe80::) and left out; IPv4 works")
		e.addrs[1] = [2]given[netip.Addr]{}
	}
	e.tunnel = conf.Tunnel{Local: e.addrs[0][1].v, Peer: e.addrs[0][0].v, Local6: e.addrs[1][1].v, Peer6: e.addrs[1][0].v, MTU: e.mtu}
}

// transports decides who begins, and where the other end is.
func (e *entry) transports() {
	protocol := e.protocol.or("udp")
	e.transport = map[string]string{"udp": "udp", "tcp-client": "tcp-listen", "tcp-server": "tcp-connect"}[protocol]
	e.listen = e.remotePort.or(defaultPort)
	host := given[string]{e.im.options.Router, 0}
	if host.v == "" {
		host = e.ownHost()
	}
	for _, r := range e.remotes {
		if _, err := netip.ParseAddr(r.v); err != nil {
			e.warn(r.line, "the address, if it does not change", "the name %s is looked up at a restart only", shown(r.v))
		}
	}
	switch {
	case protocol == "tcp-client":
		if len(e.remotes) == 0 {
			e.refuse(e.protocol.line, "remote-host with the gateway's address on the router", "the router connects to the gateway, and nothing here says where to")
		}
	case protocol == "udp" && len(e.remotes) == 0 && (host.v == "" || e.unbound.line > 0):
		e.refuse(0, "remote-host with the gateway's address on the router, or --router ADDRESS here", "without remote-host the router waits for the gateway, and nothing here says where the router is: neither end would start the tunnel")
	case protocol == "udp" && e.unbound.line > 0:
		e.warn(e.unbound.line, "", "%s: the router sends from another port each time; the gateway learns it from the first packet", e.unbound.v)
	case host.v != "":
		e.takeHost(host)
	case protocol == "tcp-server":
		e.refuse(e.protocol.line, "--router ADDRESS", "the router listens for the gateway, and nothing here says under which address")
	}
	if e.remote == "" && e.localPort.line > 0 {
		e.pass(e.localPort.line, "the router's port, which the gateway learns")
	}
}

// ownHost is the address that the router sends from, if the gateway sees the
// same one. Behind a private one there may be a NAT, so that it is better learnt.
func (e *entry) ownHost() given[string] {
	addr, err := netip.ParseAddr(e.localHost.v)
	switch {
	case e.localHost.line == 0:
	case err == nil && (addr.IsUnspecified() || addr.IsLoopback()):
		e.pass(e.localHost.line, "the router's own address")
	case err == nil && addr.IsPrivate() && len(e.remotes) > 0:
		e.warn(e.localHost.line, "--router with its outer address, if only that one may connect", "the router's own address %v is private, and behind NAT the gateway sees another one; it learns it from the first packet", addr)
	default:
		return e.localHost
	}
	return given[string]{}
}

// takeHost is for a router whose packets come from an address that is known.
func (e *entry) takeHost(host given[string]) {
	e.remote = host.v
	if addr, err := netip.ParseAddr(host.v); err == nil && addr.Is6() {
		e.remote = "[" + host.v + "]"
	}
	e.remote += ":" + strconv.Itoa(int(e.localPort.or(defaultPort)))
}

func (e *entry) keyName() string { return e.name + ".key" }

// keep makes a file of a secret, or says where it is.
func (e *entry) keep(name string, s given[secret]) {
	if s.v.text == "" {
		from := "the router has it in " + s.v.from
		if strings.HasPrefix(s.v.from, "pki ") {
			from = s.v.from + " of the router"
		}
		if hexKey.MatchString(from) {
			e.refuse(s.line, "the name of a file", "a key is given instead of its file name")
			return
		}
		e.missing = append(e.missing, Missing{name, from})
		return
	}
	key, err := openvpn.ParseStaticKey([]byte(s.v.text))
	if err != nil { // the error could quote the secret
		e.refuse(s.line, "the whole key, from BEGIN to END", "this is not a static key")
		return
	}
	e.files = append(e.files, File{name, key.Encode()})
}

// opposite is the direction of a key at the other end.
func opposite(d openvpn.Direction) openvpn.Direction {
	switch d {
	case openvpn.Direction0:
		return openvpn.Direction1
	case openvpn.Direction1:
		return openvpn.Direction0
	}
	return openvpn.DirectionNone
}

// secrets decides how the two ends authenticate each other.
func (e *entry) secrets() {
	switch {
	case e.static.line > 0 && e.tlsLine() > 0:
		e.refuse(e.tlsLine(), "one of them on the router", "has a static key and settings of tls, and openvpn starts with one of them only")
	case e.static.line > 0:
		e.mode = conf.ModeStatic
		e.keyDirection = opposite(e.direction.v)
		e.keep(e.keyName(), e.static)
		if e.im.out.Version == V15 {
			e.warn(0, "docs/openvpn.md says how to move to TLS with fingerprints", "openvpn 2.7 starts with static keys only if told so (--allow-deprecated-insecure-static-crypto), and 2.8 will not have them")
		}
	case e.role.line > 0:
		e.mode = conf.ModeTLSServer
		if e.role.v == "tls-server" {
			e.mode = conf.ModeTLSClient
		}
		e.tls()
	case e.tlsLine() > 0:
		e.refuse(e.tlsLine(), "tls role active on the router (tls-client)", "tls without a role; one end must be active and the other one passive")
	default:
		e.refuse(0, "the whole configuration, with the lines about its key or certificates", "has neither a shared secret nor tls")
	}
}

// tlsLine is a line that only a tunnel with certificates has, or 0.
func (e *entry) tlsLine() int {
	return max(e.role.line, e.authority.line, e.ownCert.line, e.wrap.line, e.prints.line)
}

func (e *entry) tls() {
	if e.wrap.line > 0 {
		e.wrapKey = e.name + "-crypt.key"
		if e.wrapKind == openvpn.WrapAuth {
			e.wrapKey = e.name + "-auth.key"
		}
		e.keep(e.wrapKey, e.wrap)
	}
	own := e.name + ".crt and " + e.name + ".pem"
	const until = "certificate and key of the gateway: those of the router's peer until now, or new ones "
	byPrint := e.ownCert.v.text != "" && (e.authority.line == 0 || e.namesNoUsage())
	e.expiry(byPrint)
	switch {
	case byPrint:
		block, _ := pem.Decode([]byte(e.ownCert.v.text))
		if block == nil || block.Type != "CERTIFICATE" {
			e.refuse(e.ownCert.line, "the whole certificate, from BEGIN to END", "the router's certificate is invalid")
			return
		}
		e.fingerprints = []string{openvpn.Fingerprint(sha256.Sum256(block.Bytes)).String()}
		what := "whose fingerprint the router gets (openssl x509 -in " + e.name + ".crt -noout -fingerprint -sha256)"
		if e.authority.line > 0 {
			what = "from the router's CA"
		}
		e.missing = append(e.missing, Missing{own, until + what + e.forUsage()})
	case e.authority.v.text != "":
		if block, _ := pem.Decode([]byte(e.authority.v.text)); block == nil || block.Type != "CERTIFICATE" {
			e.refuse(e.authority.line, "the whole certificate, from BEGIN to END", "the CA has no certificate")
			return
		}
		e.ca = true
		e.files = append(e.files, File{e.name + "-ca.crt", []byte(e.authority.v.text)})
		e.missing = append(e.missing, Missing{own, until + "from that CA" + e.forUsage()})
		if e.prints.line > 0 {
			e.warn(e.prints.line, "set … tls peer-fingerprint with the gateway's", "the router also wants the fingerprint of its peer's certificate; a new certificate of the gateway has another one")
		}
	case e.authority.line > 0 && !strings.HasPrefix(e.authority.v.from, "pki "):
		e.ca = true
		e.missing = append(e.missing, Missing{e.name + "-ca.crt", "the router has it in " + e.authority.v.from}, Missing{own, until + "from that CA" + e.forUsage()})
		e.warn(e.authority.line, "peerFingerprints with that of the router's certificate in place of ca, if it names none", "the gateway wants the usage %sAuth in the router's certificate, which is not here to look at", e.routerUsage())
	default:
		e.refuse(0, "the output with its pki lines (show configuration commands, not the part about openvpn alone), or the router's certificate between <cert> and </cert>",
			"neither a CA nor the router's certificate is in the file, so the gateway could not authenticate the router")
	}
}

// forUsage is what the router wants to see in the gateway's certificate. One
// that names usages must have that of its role in any case.
func (e *entry) forUsage() string {
	usage := "server"
	if e.mode == conf.ModeTLSClient {
		usage = "client"
	}
	if e.usage.line > 0 {
		return "; it must name the usage " + e.usage.v + "Auth"
	}
	return "; if it names usages, " + usage + "Auth must be among them"
}

// routerUsage is the one that the router's certificate should name.
func (e *entry) routerUsage() string {
	if e.mode == conf.ModeTLSClient {
		return "server"
	}
	return "client"
}

// namesNoUsage reports whether the gateway would refuse the router's certificate
// for want of the usages that package openvpn demands beside an authority.
// Fingerprints need none.
func (e *entry) namesNoUsage() bool {
	block, _ := pem.Decode([]byte(e.ownCert.v.text))
	if block == nil {
		return false
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return false
	}
	want := x509.ExtKeyUsageClientAuth
	if e.routerUsage() == "server" {
		want = x509.ExtKeyUsageServerAuth
	}
	const signs = x509.KeyUsageDigitalSignature | x509.KeyUsageKeyAgreement | x509.KeyUsageKeyEncipherment
	if cert.KeyUsage&signs != 0 && slices.Contains(cert.ExtKeyUsage, want) {
		return false
	}
	e.warn(e.ownCert.line, "a certificate of the router with that usage, to verify it against the CA", "the router's certificate does not name the usage %sAuth, so the gateway verifies its fingerprint and not its CA", e.routerUsage())
	return true
}

// expiry warns if the router's certificate is over.
func (e *entry) expiry(byPrint bool) {
	block, _ := pem.Decode([]byte(e.ownCert.v.text))
	if block == nil || e.im.options.Now.IsZero() {
		return
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil || !e.im.options.Now.After(cert.NotAfter) {
		return
	}
	end := cert.NotAfter.UTC().Format(time.DateOnly)
	if !byPrint {
		e.warn(e.ownCert.line, "a new certificate for the router", "its certificate expired on %s; the gateway refuses it, because it verifies it against the CA", end)
	} else {
		e.warn(e.ownCert.line, "a new certificate when convenient", "its certificate expired on %s; with fingerprints that does not matter", end)
	}
}

// ciphers finds cipher and digest, with the defaults of what the router runs.
func (e *entry) ciphers() {
	e.auth = e.digest.or(openvpn.DigestSHA1)
	e.cipher = e.cipherSaid.v
	line, version := e.cipherSaid.line, e.im.out.Version
	static := e.mode == conf.ModeStatic
	switch {
	case line == 0 && static && version == V15:
		e.refuse(0, "encryption cipher aes256 on the router", "vyos 1.5 does not start a static key without a cipher")
	case line == 0 && (static || version == V12 || version == V13):
		e.cipher = openvpn.CipherBlowfishCBC
		e.warn(0, "a cipher on both ends, such as AES-256-CBC (aes256)", "without a cipher it is BF-CBC, which is breakable after some gigabytes")
	case line == 0 && version == 0:
		e.warn(0, "a cipher on both ends, such as AES-256-CBC", "has no cipher: openvpn 2.6 and later negotiates one, an older one has BF-CBC and is not understood")
	case line == 0: // negotiated
	case static && (isGCM(e.cipher) || e.cipher == openvpn.CipherChaCha20Poly1305):
		e.refuse(line, "AES-256-CBC (aes256)", "cipher %s does not work with a static key", e.cipher)
	case e.cipher == openvpn.CipherNone:
		e.warn(line, "AES-256-CBC (aes256) on both ends", "cipher none sends everything in clear")
	case e.cipher == openvpn.CipherBlowfishCBC, e.cipher == openvpn.CipherTripleDESCBC:
		e.warn(line, "AES-256-CBC (aes256) on both ends", "cipher %s is breakable after some gigabytes", e.cipher)
	case !static && version >= V14 && !isGCM(e.cipher) && e.offered.line == 0:
		e.warn(line, "", "with tls this version negotiates: the data goes with AES-256-GCM, and %s is for old peers", e.cipher)
	}
	if e.keySize.line > 0 && (e.cipher != openvpn.CipherBlowfishCBC || e.keySize.v != 128) {
		e.refuse(e.keySize.line, "AES-256-CBC without keysize", "the gateway has every cipher with one size of keys, Blowfish with 128 bits")
	}
	if e.offered.line == 0 || static {
		return
	}
	for _, c := range e.offered.v {
		if !slices.Contains(e.dataCiphers, c) {
			e.dataCiphers = append(e.dataCiphers, c)
		}
	}
}

// Keepalive of VyOS if nothing is said: 10 s, and a restart after 60 s, which
// 1.2 has as six pings.
const (
	defaultInterval = 10
	defaultRestart  = 60
	never           = 24 * 60 * 60 // the longest pingRestart of conf
)

func seconds60(interval int) string { return strconv.Itoa(max(defaultRestart, 3*interval)) }

// keepalive derives the gateway's timers from the router's: its pings must arrive well within
// the router's timeout, and its own timeout must span several of the router's pings, because
// an idle router sends nothing else.
func (e *entry) keepalive() {
	interval, patience := e.ping.v, e.restart.v
	if e.node != nil {
		interval, patience = e.ping.or(defaultInterval), e.restart.or(defaultRestart)
	}
	line := max(e.ping.line, e.restart.line)
	e.pingEvery = interval
	if interval == 0 || patience > 0 && patience < 2*interval {
		e.pingEvery = defaultInterval
		if patience > 0 {
			e.pingEvery = max(1, min(defaultInterval, patience/3))
		}
	}
	e.pingRestart = patience
	if patience < 3*interval {
		e.pingRestart = max(defaultRestart, 3*interval)
	}
	switch {
	case interval == 0:
		e.pingRestart = never
		e.warn(line, "keep-alive interval 10 (ping 10) on the router, and import again", "the router never pings, so that the gateway cannot tell a dead one from an idle one: its prefixes stay announced for a day")
	case patience == 0:
		e.warn(line, "keep-alive failure-count 60 (ping-restart 60) on the router", "the router does not notice a dead gateway, and does not look up its name again")
	}
}

// checkPersistence warns if the router's interface does not survive a restart of the tunnel.
func (e *entry) checkPersistence() {
	if e.persistent {
		return
	}
	fix := "persist-tun"
	if e.node != nil {
		fix = "set interfaces openvpn " + e.iface + " persistent-tunnel"
	}
	e.warn(0, fix, "without %s the interface disappears at every restart, and its routes with it", map[bool]string{true: "persistent-tunnel", false: "persist-tun"}[e.node != nil])
}
