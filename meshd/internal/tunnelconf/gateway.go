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

// This file derives the gateway's end of a tunnel from the router's end. The gateway mirrors the router: local and remote
// swap places, the TCP and TLS roles and the key direction are the opposite, and the ciphers are the same.
// Where the router sets nothing, the default of the router's OpenVPN version applies.

// deriveAddresses sets the addresses in the tunnel: the router's remote address is the gateway's local address.
// The gateway cannot route to link-local IPv6 addresses. deriveAddresses leaves such addresses out if the tunnel also has
// IPv4 addresses, and otherwise refuses the tunnel.
func (e *Entry) deriveAddresses() {
	if v6 := e.addrs[ipv6]; v6[routerEnd].value.IsLinkLocalUnicast() || v6[gatewayEnd].value.IsLinkLocalUnicast() {
		line := max(v6[routerEnd].line, v6[gatewayEnd].line)
		if e.addrs[ipv4][routerEnd].line == 0 {
			e.Refuse(line, "other addresses on both ends, such as fd90::2 and fd90::1",
				"the addresses in the tunnel are link-local (fe80::), which the gateway cannot route to")
			return
		}
		e.Warn(line, "other addresses on both ends, such as fd90::2 and fd90::1, if the tunnel is to carry IPv6",
			"the IPv6 addresses in the tunnel are link-local (fe80::) and left out; IPv4 works")
		e.addrs[ipv6] = [2]given[netip.Addr]{}
	}
	e.tunnel = conf.Tunnel{
		Local: e.addrs[ipv4][gatewayEnd].value, Peer: e.addrs[ipv4][routerEnd].value,
		Local6: e.addrs[ipv6][gatewayEnd].value, Peer6: e.addrs[ipv6][routerEnd].value,
		MTU: e.mtu,
	}
}

// deriveTransport sets the gateway's transport and port, and the router's address if the gateway can send to it.
//
// At least one end must know where the other end is. With TCP, that is the end that connects. With UDP, either the router
// has the option "remote", or the gateway knows the router's address and fixed port. deriveTransport refuses any other
// tunnel. If e.remote stays empty, the gateway learns the router's address from the router's first packet.
func (e *Entry) deriveTransport() {
	protocol := e.protocol.or("udp")
	e.transport = map[string]string{"udp": "udp", "tcp-client": "tcp-listen", "tcp-server": "tcp-connect"}[protocol]
	e.listen = e.remotePort.or(DefaultPort)
	host := given[string]{value: e.router.Address} // the operator's choice wins over the router's option "local"
	if host.value == "" {
		host = e.routerHost()
	}
	for _, r := range e.remotes {
		if _, err := netip.ParseAddr(r.value); err != nil {
			e.Warn(r.line, "the address, if it does not change", "the name %s is looked up at a restart only", imported.Quote(r.value))
		}
	}
	routerWaits := protocol == "udp" && len(e.remotes) == 0
	gatewayCannotStart := host.value == "" || e.unbound.line > 0 // the router's address or its port is unknown
	switch {
	case protocol == "tcp-client": // the gateway listens, and does not need the router's address
		if len(e.remotes) == 0 {
			e.Refuse(e.protocol.line, "remote-host with the gateway's address on the router",
				"the router connects to the gateway, and nothing here says where to")
		}
	case routerWaits && gatewayCannotStart:
		e.Refuse(0, "remote-host with the gateway's address on the router, or --router ADDRESS here",
			"without remote-host the router waits for the gateway, and nothing here says where the router is: neither end would start the tunnel")
	case protocol == "udp" && e.unbound.line > 0:
		e.Warn(e.unbound.line, "",
			"%s: the router sends from another port each time; the gateway learns it from the first packet", e.unbound.value)
	case host.value != "":
		e.setRemote(host)
	case protocol == "tcp-server":
		e.Refuse(e.protocol.line, "--router ADDRESS", "the router listens for the gateway, and nothing here says under which address")
	}
	if e.remote == "" && e.localPort.line > 0 {
		e.Pass(e.localPort.line, "the router's port, which the gateway learns")
	}
}

// routerHost returns the router's address from its option "local", if the gateway will see the same address.
// Otherwise the result is empty. A router with a private address may be behind NAT. If that router sends first,
// the gateway had better learn the address from the packets.
func (e *Entry) routerHost() given[string] {
	addr, err := netip.ParseAddr(e.localHost.value)
	onlyLocal := err == nil && (addr.IsUnspecified() || addr.IsLoopback())
	maySendThroughNAT := err == nil && addr.IsPrivate() && len(e.remotes) > 0
	switch {
	case e.localHost.line == 0: // the router has no option "local"
	case onlyLocal: // the gateway cannot send to such an address
		e.Pass(e.localHost.line, "the router's own address")
	case maySendThroughNAT:
		e.Warn(e.localHost.line, "--router with its outer address, if only that one may connect",
			"the router's own address %v is private, and behind NAT the gateway sees another one; it learns it from the first packet", addr)
	default:
		return e.localHost
	}
	return given[string]{}
}

// setRemote sets the gateway's remote to the router's host and port.
func (e *Entry) setRemote(host given[string]) {
	e.remote = host.value
	if addr, err := netip.ParseAddr(host.value); err == nil && addr.Is6() {
		e.remote = "[" + host.value + "]"
	}
	e.remote += ":" + strconv.Itoa(int(e.localPort.or(DefaultPort)))
}

func (e *Entry) keyName() string { return e.Name + ".key" }

// addKeyFile adds a static key of the router as a file with the given name. If the configuration only names the key,
// addKeyFile records the file as missing, and where the operator finds the key.
func (e *Entry) addKeyFile(name string, s given[secret]) {
	if s.value.text == "" {
		from := "the router has it in " + s.value.from
		if strings.HasPrefix(s.value.from, "pki ") { // an object in the configuration of VyOS, and not a file
			from = s.value.from + " of the router"
		}
		if imported.HasKey(from) { // the message about the missing file would print the key
			e.Refuse(s.line, "the name of a file", "a key is given instead of its file name")
			return
		}
		e.missing = append(e.missing, imported.Missing{Name: name, From: from})
		return
	}
	key, err := openvpn.ParseStaticKey([]byte(s.value.text))
	if err != nil { // the error is not shown, because it could quote the secret
		e.Refuse(s.line, "the whole key, from BEGIN to END", "this is not a static key")
		return
	}
	e.files = append(e.files, imported.File{Name: name, Data: key.Encode()})
}

// opposite returns the key direction that the other end must use.
func opposite(d openvpn.Direction) openvpn.Direction {
	switch d {
	case openvpn.Direction0:
		return openvpn.Direction1
	case openvpn.Direction1:
		return openvpn.Direction0
	}
	return openvpn.DirectionNone
}

// deriveAuthentication sets the gateway's mode: a static key, or TLS in the role opposite to the router's role.
func (e *Entry) deriveAuthentication() {
	switch {
	case e.staticKey.line > 0 && e.tlsLine() > 0:
		e.Refuse(e.tlsLine(), "one of them on the router", "has a static key and settings of tls, and openvpn starts with one of them only")
	case e.staticKey.line > 0:
		e.mode = conf.ModeStatic
		e.keyDirection = opposite(e.direction.value)
		e.addKeyFile(e.keyName(), e.staticKey)
		if e.router.OpenVPN == serverconf.V27 {
			e.Warn(0, "docs/openvpn.md says how to move to TLS with fingerprints",
				"openvpn 2.7 starts with static keys only if told so (--allow-deprecated-insecure-static-crypto), and 2.8 will not have them")
		}
	case e.role.line > 0:
		e.mode = conf.ModeTLSServer
		if e.role.value == "tls-server" {
			e.mode = conf.ModeTLSClient
		}
		e.deriveTLS()
	case e.tlsLine() > 0:
		e.Refuse(e.tlsLine(), "tls role active on the router (tls-client)",
			"tls without a role; one end must be active and the other one passive")
	default:
		e.Refuse(0, "the whole configuration, with the lines about its key or certificates", "has neither a shared secret nor tls")
	}
}

// tlsLine returns the number of a line with a TLS setting, or 0 if the tunnel has no such setting.
func (e *Entry) tlsLine() int {
	return max(e.role.line, e.routerCA.line, e.routerCert.line, e.wrap.line, e.peerFingerprint.line)
}

// deriveTLS decides how the gateway verifies the router, and lists the files that the gateway needs.
//
// The gateway verifies the router's certificate against the router's CA. If there is no CA, or the certificate lacks the
// key usages for a CA check, the gateway pins the certificate's fingerprint instead. That is possible only if the
// certificate is inline, that is, if its text is in the router's configuration.
//
// The gateway's own certificate and key are never in the router's configuration, so the operator must supply them.
func (e *Entry) deriveTLS() {
	if e.wrap.line > 0 {
		e.wrapKey = e.Name + "-crypt.key"
		if e.wrapKind == openvpn.WrapAuth {
			e.wrapKey = e.Name + "-auth.key"
		}
		e.addKeyFile(e.wrapKey, e.wrap)
	}
	gatewayFiles := e.Name + ".crt and " + e.Name + ".pem"
	const advice = "certificate and key of the gateway: those of the router's peer until now, or new ones "
	byFingerprint := false
	if e.routerCert.value.text != "" {
		byFingerprint = e.routerCA.line == 0 || e.warnIfUsageMissing()
	}
	e.warnIfExpired(byFingerprint)
	switch {
	case byFingerprint:
		block, _ := pem.Decode([]byte(e.routerCert.value.text))
		if block == nil || block.Type != "CERTIFICATE" {
			e.Refuse(e.routerCert.line, "the whole certificate, from BEGIN to END", "the router's certificate is invalid")
			return
		}
		e.fingerprints = []string{openvpn.Fingerprint(sha256.Sum256(block.Bytes)).String()}
		whichCert := "whose fingerprint the router gets (openssl x509 -in " + e.Name + ".crt -noout -fingerprint -sha256)"
		if e.routerCA.line > 0 {
			whichCert = "from the router's CA"
		}
		e.missing = append(e.missing, imported.Missing{Name: gatewayFiles, From: advice + whichCert + e.usageAdvice()})
	case e.routerCA.value.text != "": // the CA is inline
		if block, _ := pem.Decode([]byte(e.routerCA.value.text)); block == nil || block.Type != "CERTIFICATE" {
			e.Refuse(e.routerCA.line, "the whole certificate, from BEGIN to END", "the CA has no certificate")
			return
		}
		e.ca = true
		e.files = append(e.files, imported.File{Name: e.Name + "-ca.crt", Data: []byte(e.routerCA.value.text)})
		e.missing = append(e.missing, imported.Missing{Name: gatewayFiles, From: advice + "from that CA" + e.usageAdvice()})
		if e.peerFingerprint.line > 0 {
			e.Warn(e.peerFingerprint.line, "set … tls peer-fingerprint with the gateway's",
				"the router also wants the fingerprint of its peer's certificate; a new certificate of the gateway has another one")
		}
	case e.routerCA.line > 0 && !strings.HasPrefix(e.routerCA.value.from, "pki "): // the CA is a file on the router
		e.ca = true
		e.missing = append(e.missing, imported.Missing{Name: e.Name + "-ca.crt", From: "the router has it in " + e.routerCA.value.from},
			imported.Missing{Name: gatewayFiles, From: advice + "from that CA" + e.usageAdvice()})
		e.Warn(e.routerCA.line, "peerFingerprints with that of the router's certificate in place of ca, if it names none",
			"the gateway wants the usage %sAuth in the router's certificate, which is not here to look at", e.routerUsage())
	default:
		e.Refuse(0,
			"the output with its pki lines (show configuration commands, not the part about openvpn alone), "+
				"or the router's certificate between <cert> and </cert>",
			"neither a CA nor the router's certificate is in the file, so the gateway could not authenticate the router")
	}
}

// usageAdvice returns the end of a message: the extended key usage that the router demands of the gateway's certificate.
// Even without remote-cert-tls, a certificate that lists usages must list the usage of the gateway's role.
func (e *Entry) usageAdvice() string {
	usage := "server"
	if e.mode == conf.ModeTLSClient {
		usage = "client"
	}
	if e.demandedUsage.line > 0 {
		return "; it must name the usage " + e.demandedUsage.value + "Auth"
	}
	return "; if it names usages, " + usage + "Auth must be among them"
}

// routerUsage returns the extended key usage that the router's certificate needs for its TLS role: server or client.
func (e *Entry) routerUsage() string {
	if e.mode == conf.ModeTLSClient {
		return "server"
	}
	return "client"
}

// warnIfUsageMissing reports whether the router's certificate lacks the usages that package openvpn demands when it
// verifies against a CA, and then also warns. Verification by fingerprint needs no usage.
// The result is false for a certificate that cannot be parsed.
func (e *Entry) warnIfUsageMissing() bool {
	block, _ := pem.Decode([]byte(e.routerCert.value.text))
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
	const tlsKeyUsages = x509.KeyUsageDigitalSignature | x509.KeyUsageKeyAgreement | x509.KeyUsageKeyEncipherment
	if cert.KeyUsage&tlsKeyUsages != 0 && slices.Contains(cert.ExtKeyUsage, want) {
		return false
	}
	e.Warn(e.routerCert.line, "a certificate of the router with that usage, to verify it against the CA",
		"the router's certificate does not name the usage %sAuth, so the gateway verifies its fingerprint and not its CA", e.routerUsage())
	return true
}

// warnIfExpired warns if the router's inline certificate has expired. The expiry matters only to a check against a CA.
func (e *Entry) warnIfExpired(byFingerprint bool) {
	block, _ := pem.Decode([]byte(e.routerCert.value.text))
	if block == nil || e.router.Now.IsZero() {
		return
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil || !e.router.Now.After(cert.NotAfter) {
		return
	}
	end := cert.NotAfter.UTC().Format(time.DateOnly)
	if !byFingerprint {
		e.Warn(e.routerCert.line, "a new certificate for the router",
			"its certificate expired on %s; the gateway refuses it, because it verifies it against the CA", end)
	} else {
		e.Warn(e.routerCert.line, "a new certificate when convenient",
			"its certificate expired on %s; with fingerprints that does not matter", end)
	}
}

// deriveCiphers sets the gateway's cipher, data ciphers and digest. It warns of a weak cipher, and refuses a cipher that
// cannot work. The data ciphers are the list for the negotiation, which only TLS has.
//
// If the router sets no cipher, the default of its OpenVPN version applies. With a static key, the default is BF-CBC, but
// 2.7 does not start. With TLS, 2.4 and 2.5 use BF-CBC, and later versions negotiate a cipher.
func (e *Entry) deriveCiphers() {
	e.auth = e.digest.or(openvpn.DigestSHA1)
	e.cipher = e.routerCipher.value
	line := e.routerCipher.line // 0 if the router sets no cipher
	version := e.router.OpenVPN
	static := e.mode == conf.ModeStatic
	defaultsToBlowfish := static || version == serverconf.V24 || version == serverconf.V25
	isAEAD := IsGCM(e.cipher) || e.cipher == openvpn.CipherChaCha20Poly1305
	negotiatesDefaults := !static && version >= serverconf.V26 && e.offeredCiphers.line == 0
	switch {
	case line == 0 && static && version == serverconf.V27:
		e.Refuse(0, "encryption cipher aes256 on the router", "%s does not start a static key without a cipher", e.router.System)
	case line == 0 && defaultsToBlowfish:
		e.cipher = openvpn.CipherBlowfishCBC
		e.Warn(0, "a cipher on both ends, such as AES-256-CBC (aes256)", "without a cipher it is BF-CBC, which is breakable after some gigabytes")
	case line == 0 && version == 0: // the version is unknown
		e.Warn(0, "a cipher on both ends, such as AES-256-CBC",
			"has no cipher: openvpn 2.6 and later negotiates one, an older one has BF-CBC and is not understood")
	case line == 0: // the two ends negotiate the cipher
	case static && isAEAD:
		e.Refuse(line, "AES-256-CBC (aes256)", "cipher %s does not work with a static key", e.cipher)
	case e.cipher == openvpn.CipherNone:
		e.Warn(line, "AES-256-CBC (aes256) on both ends", "cipher none sends everything in clear")
	case e.cipher == openvpn.CipherBlowfishCBC, e.cipher == openvpn.CipherTripleDESCBC:
		e.Warn(line, "AES-256-CBC (aes256) on both ends", "cipher %s is breakable after some gigabytes", e.cipher)
	case negotiatesDefaults && !IsGCM(e.cipher):
		e.Warn(line, "", "with tls this version negotiates: the data goes with AES-256-GCM, and %s is for old peers", e.cipher)
	}
	isBlowfish128 := e.cipher == openvpn.CipherBlowfishCBC && e.keySize.value == 128
	if e.keySize.line > 0 && !isBlowfish128 {
		e.Refuse(e.keySize.line, "AES-256-CBC without keysize", "the gateway has every cipher with one size of keys, Blowfish with 128 bits")
	}
	if e.offeredCiphers.line == 0 || static {
		return
	}
	for _, c := range e.offeredCiphers.value {
		if !slices.Contains(e.dataCiphers, c) {
			e.dataCiphers = append(e.dataCiphers, c)
		}
	}
}

// The gateway's timers in seconds, for a router whose own timers are missing or unsuitable.
const (
	defaultInterval = 10
	defaultRestart  = 60
	never           = 24 * 60 * 60 // the longest pingRestart that package conf accepts
)

// deriveKeepalive derives the gateway's timers from the router's timers. The gateway's pings must arrive well within the
// router's timeout. The gateway's timeout must span several of the router's pings, because an idle router sends nothing else.
func (e *Entry) deriveKeepalive() {
	interval := e.routerPing.or(e.router.Ping)              // 0 means that the router never pings
	timeout := e.routerPingRestart.or(e.router.PingRestart) // 0 means that the router never restarts
	line := max(e.routerPing.line, e.routerPingRestart.line)
	// The gateway pings as often as the router, unless the router never pings, or one lost ping would exceed its timeout.
	// The gateway then fits three pings into the router's timeout.
	e.pingInterval = interval
	timeoutTooShort := timeout > 0 && timeout < 2*interval
	if interval == 0 || timeoutTooShort {
		e.pingInterval = defaultInterval
		if timeout > 0 {
			e.pingInterval = max(1, min(defaultInterval, timeout/3))
		}
	}
	// The gateway waits as long as the router, unless that time spans fewer than three of the router's pings.
	e.pingRestart = timeout
	if timeout < 3*interval {
		e.pingRestart = max(defaultRestart, 3*interval)
	}
	switch {
	case interval == 0:
		e.pingRestart = never
		e.Warn(line, "keep-alive interval 10 (ping 10) on the router, and import again",
			"the router never pings, so that the gateway cannot tell a dead one from an idle one: its prefixes stay announced for a day")
	case timeout == 0:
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
