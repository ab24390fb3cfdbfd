package vyos

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// This file has what settings of VyOS say that are not simply another name for
// an option of OpenVPN.

func (e *entry) vyosProtocol(s setting) {
	words := map[string]string{"udp": "udp", "tcp-active": "tcp-client", "tcp-passive": "tcp-server"}
	word, known := words[s.args[0]]
	if !known {
		e.refuse(s.line, "udp, tcp-active or tcp-passive", "protocol %s is unknown", shown(s.args[0]))
		return
	}
	put(e, &e.protocol, word, s)
}

func (e *entry) vyosAddress(s setting) {
	end := 0
	if s.name == "remote-address" {
		end = 1
	}
	e.takeAddress(end, s)
	if e.im.out.Version == V12 && e.addrs[1][end].line == s.line {
		e.warn(s.line, "", "vyos 1.2 has no ipv6 addresses in a tunnel")
	}
}

func (e *entry) vyosHash(s setting) {
	digest, known := digestNamed(s.args[0])
	if !known {
		e.refuse(s.line, "sha256 or another one of VyOS", "hash %s is unknown", shown(s.args[0]))
		return
	}
	put(e, &e.digest, digest, s)
}

// vyosInterval is how often the router pings. 1.2 takes its defaults for both
// numbers unless both are set (Config.pm of vyatta-openvpn, get_command).
func (e *entry) vyosInterval(s setting) {
	s.name = "ping"
	e.takePing(s)
	if count, _ := e.node.value("keep-alive", "failure-count"); e.im.out.Version == V12 && (count == "" || count == "0" || e.ping.v == 0) {
		put(e, &e.ping, defaultInterval, s)
	}
}

// vyosFailureCount is a number of pings in 1.2 and seconds since.
func (e *entry) vyosFailureCount(s setting) {
	s.name = "ping-restart"
	if e.takePing(s); e.restart.line != s.line || e.restart.v > maxFailureCount {
		e.refuse(s.line, "60", "failure-count %s is not a number from 0 to %d", shown(s.args[0]), maxFailureCount)
		return
	}
	interval := e.ping.or(defaultInterval)
	switch seconds := e.restart.v; {
	case e.im.out.Version == V12 && (seconds == 0 || e.ping.line == 0):
		e.restart.v = defaultRestart
	case e.im.out.Version == V12:
		e.restart.v *= interval
	case seconds > 0 && seconds < 2*interval:
		e.warn(s.line, "keep-alive failure-count "+seconds60(interval)+" on the router",
			"failure-count is in seconds since vyos 1.3: the router restarts after %d s without a packet and pings every %d s, so that an idle tunnel flaps; the gateway pings more often to keep it up", seconds, interval)
	}
}

func (e *entry) vyosRole(s setting) {
	switch s.args[0] {
	case "active":
		s.name = "tls-client"
	case "passive":
		s.name = "tls-server"
	default:
		e.refuse(s.line, "active or passive", "tls role %s is unknown", shown(s.args[0]))
		return
	}
	e.takeRole(s)
}

// vyosCipher translates the cipher names of VyOS, some of which are misleading.
func (e *entry) vyosCipher(s setting) {
	const useAES = "encryption cipher aes256 on the router, and import again"
	word, version := s.args[0], e.im.out.Version
	blowfish := word == "bf128" || word == "bf256"
	cipher, known := cipherNamed(word)
	switch {
	case word == "des":
		e.refuse(s.line, "aes256", "cipher des is broken, and the gateway does not have it")
	case blowfish && version == V14:
		e.refuse(s.line, useAES, "openvpn of vyos 1.4 does not start with cipher %s", word)
	case blowfish && version == V15:
		e.refuse(s.line, useAES, "vyos 1.5 has no cipher %s", word)
	case word == "bf256" && version == V13:
		e.refuse(s.line, useAES, "vyos 1.3 makes a key of 24 bits out of bf256")
	case word == "bf256":
		e.refuse(s.line, "another cipher on the router, such as aes256", "the gateway has Blowfish with keys of 128 bits only")
	case !known:
		e.refuse(s.line, "aes256 or another one of VyOS", "cipher %s is unknown", shown(word))
	default:
		put(e, &e.cipherSaid, cipher, s)
	}
}

// vyosOption reads what goes to openvpn as it is.
func (e *entry) vyosOption(s setting) {
	if e.im.out.Version <= V13 {
		e.warn(s.line, "reset openvpn interface "+e.iface, "a changed openvpn-option may need a restart by hand on this version")
	}
	list, problem := rawOptions(s.args[0])
	if problem != "" {
		e.refuse(s.line, pasteAgain, "openvpn-option: %s", problem)
		return
	}
	for _, o := range list {
		o.line, o.source = s.line, "openvpn-option "+o.name
		e.option(o)
	}
}

// vyosSecret takes a key that is inline in the configuration.
func (e *entry) vyosSecret(s setting) {
	if key, ok := e.sharedSecret(s); ok {
		put(e, &e.static, key, s)
	}
}

func (e *entry) vyosCryptKey(s setting) {
	if key, ok := e.sharedSecret(s); ok {
		put(e, &e.wrap, key, s)
		e.wrapKind = openvpn.WrapCrypt
	}
}

// sharedSecret makes the text of a file out of a key of the configuration.
func (e *entry) sharedSecret(s setting) (secret, bool) {
	object := s.args[0]
	text, line := e.im.root.value("pki", "openvpn", "shared-secret", object, "key")
	if isHidden(text) {
		e.warn(s.line, "", "pki openvpn shared-secret %s key is not in the file", object)
		return secret{from: "pki openvpn shared-secret " + object}, true
	}
	text = "-----BEGIN OpenVPN Static key V1-----\n" + text + "\n-----END OpenVPN Static key V1-----\n"
	if _, err := openvpn.ParseStaticKey([]byte(text)); err != nil { // the error could quote the secret
		e.refuse(line, "512 hexadecimal digits, in one line", "pki openvpn shared-secret %s is not a static key", object)
		return secret{}, false
	}
	return secret{text: text}, true
}

// isHidden reports whether a router left a secret out or put stars in its place.
func isHidden(text string) bool { return strings.Trim(text, "*xX") == "" }

func (e *entry) vyosAuthority(s setting) {
	if der := e.certificate(s.line, "ca", s.args[0]); der != nil {
		text := e.authority.v.text + string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
		put(e, &e.authority, secret{text: text}, s)
	} else if e.authority.line == 0 {
		put(e, &e.authority, secret{from: "pki ca " + s.args[0]}, s)
	}
}

func (e *entry) vyosCertificate(s setting) {
	if der := e.certificate(s.line, "certificate", s.args[0]); der != nil {
		put(e, &e.ownCert, secret{text: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))}, s)
	}
}

// certificate is pki KIND NAME certificate in DER form.
func (e *entry) certificate(line int, kind, name string) []byte {
	text, at := e.im.root.value("pki", kind, name, "certificate")
	if isHidden(text) {
		e.warn(line, "", "pki %s %s certificate is not in the file", kind, name)
		return nil
	}
	der, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(text), ""))
	if err == nil {
		_, err = x509.ParseCertificate(der)
	}
	if err != nil {
		e.refuse(at, "the whole line, as the router prints it", "pki %s %s certificate is invalid", kind, name)
		return nil
	}
	return der
}
