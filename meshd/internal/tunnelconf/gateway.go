package tunnelconf

import (
	"cmp"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/imported"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// This file derives the gateway's end of a tunnel from the router's.

// addresses gives the gateway the router's remote ones.
func (e *Entry) addresses() {
	if six := e.addrs[1]; six[0].v.IsLinkLocalUnicast() || six[1].v.IsLinkLocalUnicast() {
		line := max(six[0].line, six[1].line)
		if e.addrs[0][0].line == 0 {
			e.Refuse(line, "other addresses on both ends, such as fd90::2 and fd90::1",
				"the addresses in the tunnel are link-local (fe80::), which the gateway cannot route to")
			return
		}
		e.Warn(line, "other addresses on both ends, such as fd90::2 and fd90::1, if the tunnel is to carry IPv6",
			"the IPv6 addresses in the tunnel are link-local (fe80::) and left out; IPv4 works")
		e.addrs[1] = [2]given[netip.Addr]{}
	}
	e.tunnel = conf.Tunnel{Local: e.addrs[0][1].v, Peer: e.addrs[0][0].v, Local6: e.addrs[1][1].v, Peer6: e.addrs[1][0].v, MTU: e.mtu}
}

// transports decides who begins, and where the other end is.
func (e *Entry) transports() {
	protocol := e.protocol.or("udp")
	e.transport = map[string]string{"udp": "udp", "tcp-client": "tcp-listen", "tcp-server": "tcp-connect"}[protocol]
	e.listen = e.remotePort.or(DefaultPort)
	host := given[string]{e.router.Address, 0}
	if host.v == "" {
		host = e.ownHost()
	}
	for _, r := range e.remotes {
		if _, err := netip.ParseAddr(r.v); err != nil {
			e.Warn(r.line, "the address, if it does not change", "the name %s is looked up at a restart only", imported.Quote(r.v))
		}
	}
	switch {
	case protocol == "tcp-client":
		if len(e.remotes) == 0 {
			e.Refuse(e.protocol.line, "remote-host with the gateway's address on the router",
				"the router connects to the gateway, and nothing here says where to")
		}
	case protocol == "udp" && len(e.remotes) == 0 && (host.v == "" || e.unbound.line > 0):
		e.Refuse(0, "remote-host with the gateway's address on the router, or --router ADDRESS here",
			"without remote-host the router waits for the gateway, and nothing here says where the router is: neither end would start the tunnel")
	case protocol == "udp" && e.unbound.line > 0:
		e.Warn(e.unbound.line, "", "%s: the router sends from another port each time; the gateway learns it from the first packet", e.unbound.v)
	case host.v != "":
		e.takeHost(host)
	case protocol == "tcp-server":
		e.Refuse(e.protocol.line, "--router ADDRESS", "the router listens for the gateway, and nothing here says under which address")
	}
	if e.remote == "" && e.localPort.line > 0 {
		e.Pass(e.localPort.line, "the router's port, which the gateway learns")
	}
}

// ownHost is the address that the router sends from, if the gateway sees the
// same one. Behind a private one there may be a NAT, so that it is better learnt.
func (e *Entry) ownHost() given[string] {
	addr, err := netip.ParseAddr(e.localHost.v)
	switch {
	case e.localHost.line == 0:
	case err == nil && (addr.IsUnspecified() || addr.IsLoopback()):
		e.Pass(e.localHost.line, "the router's own address")
	case err == nil && addr.IsPrivate() && len(e.remotes) > 0:
		e.Warn(e.localHost.line, "--router with its outer address, if only that one may connect",
			"the router's own address %v is private, and behind NAT the gateway sees another one; it learns it from the first packet", addr)
	default:
		return e.localHost
	}
	return given[string]{}
}

// takeHost is for a router whose packets come from an address that is known.
func (e *Entry) takeHost(host given[string]) {
	e.remote = host.v
	if addr, err := netip.ParseAddr(host.v); err == nil && addr.Is6() {
		e.remote = "[" + host.v + "]"
	}
	e.remote += ":" + strconv.Itoa(int(e.localPort.or(DefaultPort)))
}

func (e *Entry) keyName() string { return e.Name + ".key" }

// keep makes a file of a secret, or says where it is.
func (e *Entry) keep(name string, s given[secret]) {
	if s.v.text == "" {
		from := "the router has it in " + s.v.from
		if strings.HasPrefix(s.v.from, "pki ") {
			from = s.v.from + " of the router"
		}
		if imported.HasKey(from) {
			e.Refuse(s.line, "the name of a file", "a key is given instead of its file name")
			return
		}
		e.missing = append(e.missing, imported.Missing{Name: name, From: from})
		return
	}
	key, err := openvpn.ParseStaticKey([]byte(s.v.text))
	if err != nil { // the error could quote the secret
		e.Refuse(s.line, "the whole key, from BEGIN to END", "this is not a static key")
		return
	}
	e.files = append(e.files, imported.File{Name: name, Data: key.Encode()})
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
func (e *Entry) secrets() {
	switch {
	case e.static.line > 0 && e.tlsLine() > 0:
		e.Refuse(e.tlsLine(), "one of them on the router", "has a static key and settings of tls, and openvpn starts with one of them only")
	case e.static.line > 0:
		e.mode = conf.ModeStatic
		e.keyDirection = opposite(e.direction.v)
		e.keep(e.keyName(), e.static)
		if e.router.OpenVPN == serverconf.V27 {
			e.Warn(0, "docs/openvpn.md says how to move to TLS with fingerprints",
				"openvpn 2.7 starts with static keys only if told so (--allow-deprecated-insecure-static-crypto), and 2.8 will not have them")
		}
	case e.role.line > 0:
		e.mode = conf.ModeTLSServer
		if e.role.v == "tls-server" {
			e.mode = conf.ModeTLSClient
		}
		e.tls()
	case e.tlsLine() > 0:
		e.Refuse(e.tlsLine(), "tls role active on the router (tls-client)",
			"tls without a role; one end must be active and the other one passive")
	default:
		e.Refuse(0, "the whole configuration, with the lines about its key or certificates", "has neither a shared secret nor tls")
	}
}

// tlsLine is a line that only a tunnel with certificates has, or 0.
func (e *Entry) tlsLine() int {
	return max(e.role.line, e.authority.line, e.ownCert.line, e.wrap.line, e.prints.line)
}

func (e *Entry) tls() {
	if e.wrap.line > 0 {
		e.wrapKey = e.Name + "-crypt.key"
		if e.wrapKind == openvpn.WrapAuth {
			e.wrapKey = e.Name + "-auth.key"
		}
		e.keep(e.wrapKey, e.wrap)
	}
	own := e.Name + ".crt and " + e.Name + ".pem"
	const until = "certificate and key of the gateway: those of the router's peer until now, or new ones "
	byPrint := e.ownCert.v.text != "" && (e.authority.line == 0 || e.namesNoUsage())
	e.expiry(byPrint)
	switch {
	case byPrint:
		block, _ := pem.Decode([]byte(e.ownCert.v.text))
		if block == nil || block.Type != "CERTIFICATE" {
			e.Refuse(e.ownCert.line, "the whole certificate, from BEGIN to END", "the router's certificate is invalid")
			return
		}
		e.fingerprints = []string{openvpn.Fingerprint(sha256.Sum256(block.Bytes)).String()}
		what := "whose fingerprint the router gets (openssl x509 -in " + e.Name + ".crt -noout -fingerprint -sha256)"
		if e.authority.line > 0 {
			what = "from the router's CA"
		}
		e.missing = append(e.missing, imported.Missing{Name: own, From: until + what + e.forUsage()})
	case e.authority.v.text != "":
		if block, _ := pem.Decode([]byte(e.authority.v.text)); block == nil || block.Type != "CERTIFICATE" {
			e.Refuse(e.authority.line, "the whole certificate, from BEGIN to END", "the CA has no certificate")
			return
		}
		e.ca = true
		e.files = append(e.files, imported.File{Name: e.Name + "-ca.crt", Data: []byte(e.authority.v.text)})
		e.missing = append(e.missing, imported.Missing{Name: own, From: until + "from that CA" + e.forUsage()})
		if e.prints.line > 0 {
			e.Warn(e.prints.line, "set … tls peer-fingerprint with the gateway's",
				"the router also wants the fingerprint of its peer's certificate; a new certificate of the gateway has another one")
		}
	case e.authority.line > 0 && !strings.HasPrefix(e.authority.v.from, "pki "):
		e.ca = true
		e.missing = append(e.missing, imported.Missing{Name: e.Name + "-ca.crt", From: "the router has it in " + e.authority.v.from},
			imported.Missing{Name: own, From: until + "from that CA" + e.forUsage()})
		e.Warn(e.authority.line, "peerFingerprints with that of the router's certificate in place of ca, if it names none",
			"the gateway wants the usage %sAuth in the router's certificate, which is not here to look at", e.routerUsage())
	default:
		e.Refuse(0,
			"the output with its pki lines (show configuration commands, not the part about openvpn alone), "+
				"or the router's certificate between <cert> and </cert>",
			"neither a CA nor the router's certificate is in the file, so the gateway could not authenticate the router")
	}
}

// forUsage is what the router wants to see in the gateway's certificate. One
// that names usages must have that of its role in any case.
func (e *Entry) forUsage() string {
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
func (e *Entry) routerUsage() string {
	if e.mode == conf.ModeTLSClient {
		return "server"
	}
	return "client"
}

// namesNoUsage reports whether the gateway would refuse the router's certificate
// for want of the usages that package openvpn demands beside an authority.
// Fingerprints need none.
func (e *Entry) namesNoUsage() bool {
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
	e.Warn(e.ownCert.line, "a certificate of the router with that usage, to verify it against the CA",
		"the router's certificate does not name the usage %sAuth, so the gateway verifies its fingerprint and not its CA", e.routerUsage())
	return true
}

// expiry warns if the router's certificate is over.
func (e *Entry) expiry(byPrint bool) {
	block, _ := pem.Decode([]byte(e.ownCert.v.text))
	if block == nil || e.router.Now.IsZero() {
		return
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil || !e.router.Now.After(cert.NotAfter) {
		return
	}
	end := cert.NotAfter.UTC().Format(time.DateOnly)
	if !byPrint {
		e.Warn(e.ownCert.line, "a new certificate for the router",
			"its certificate expired on %s; the gateway refuses it, because it verifies it against the CA", end)
	} else {
		e.Warn(e.ownCert.line, "a new certificate when convenient", "its certificate expired on %s; with fingerprints that does not matter", end)
	}
}

// ciphers finds cipher and digest, with the defaults of what the router runs.
func (e *Entry) ciphers() {
	e.auth = e.digest.or(openvpn.DigestSHA1)
	e.cipher = e.cipherSaid.v
	line, version := e.cipherSaid.line, e.router.OpenVPN
	static := e.mode == conf.ModeStatic
	switch {
	case line == 0 && static && version == serverconf.V27:
		e.Refuse(0, "encryption cipher aes256 on the router", "%s does not start a static key without a cipher", e.router.System)
	case line == 0 && (static || version == serverconf.V24 || version == serverconf.V25):
		e.cipher = openvpn.CipherBlowfishCBC
		e.Warn(0, "a cipher on both ends, such as AES-256-CBC (aes256)", "without a cipher it is BF-CBC, which is breakable after some gigabytes")
	case line == 0 && version == 0:
		e.Warn(0, "a cipher on both ends, such as AES-256-CBC",
			"has no cipher: openvpn 2.6 and later negotiates one, an older one has BF-CBC and is not understood")
	case line == 0: // negotiated
	case static && (IsGCM(e.cipher) || e.cipher == openvpn.CipherChaCha20Poly1305):
		e.Refuse(line, "AES-256-CBC (aes256)", "cipher %s does not work with a static key", e.cipher)
	case e.cipher == openvpn.CipherNone:
		e.Warn(line, "AES-256-CBC (aes256) on both ends", "cipher none sends everything in clear")
	case e.cipher == openvpn.CipherBlowfishCBC, e.cipher == openvpn.CipherTripleDESCBC:
		e.Warn(line, "AES-256-CBC (aes256) on both ends", "cipher %s is breakable after some gigabytes", e.cipher)
	case !static && version >= serverconf.V26 && !IsGCM(e.cipher) && e.offered.line == 0:
		e.Warn(line, "", "with tls this version negotiates: the data goes with AES-256-GCM, and %s is for old peers", e.cipher)
	}
	if e.keySize.line > 0 && (e.cipher != openvpn.CipherBlowfishCBC || e.keySize.v != 128) {
		e.Refuse(e.keySize.line, "AES-256-CBC without keysize", "the gateway has every cipher with one size of keys, Blowfish with 128 bits")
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

// The gateway's timers in seconds, where those of the router do not fit.
const (
	defaultInterval = 10
	defaultRestart  = 60
	never           = 24 * 60 * 60 // the longest pingRestart of conf
)

// keepalive derives the gateway's timers from the router's: its pings must arrive well within
// the router's timeout, and its own timeout must span several of the router's pings, because
// an idle router sends nothing else.
func (e *Entry) keepalive() {
	interval, patience := e.ping.or(e.router.Ping), e.restart.or(e.router.PingRestart)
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
		e.Warn(line, "keep-alive interval 10 (ping 10) on the router, and import again",
			"the router never pings, so that the gateway cannot tell a dead one from an idle one: its prefixes stay announced for a day")
	case patience == 0:
		e.Warn(line, "keep-alive failure-count 60 (ping-restart 60) on the router",
			"the router does not notice a dead gateway, and does not look up its name again")
	}
}

// checkPersistence warns if the router's interface does not survive a restart of the tunnel.
func (e *Entry) checkPersistence() {
	if e.persistent {
		return
	}
	setting := cmp.Or(e.router.PersistSetting, "persist-tun")
	e.Warn(0, cmp.Or(e.router.PersistFix, setting), "without %s the interface disappears at every restart, and its routes with it", setting)
}
