package vyos

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/imported"
	"github.com/planetmesh/planetmesh/meshd/internal/tunnelconf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// This file has the take functions of the rules in nodes.go. They translate the settings of VyOS that are not simply
// another name for an option of OpenVPN.

// applyAs applies the option of OpenVPN that a setting stands for.
func (e *entry) applyAs(s tunnelconf.Option, name string, args ...string) {
	s.Name = name
	s.Args = args
	e.Apply(s)
}

// applyInline applies an option whose file is in the router's configuration.
func (e *entry) applyInline(s tunnelconf.Option, name, text string) {
	s.Inline = text
	e.applyAs(s, name)
}

func (e *entry) vyosProtocol(s tunnelconf.Option) {
	words := map[string]string{"udp": "udp", "tcp-active": "tcp-client", "tcp-passive": "tcp-server"}
	word, known := words[s.Args[0]]
	if !known {
		e.Refuse(s.Line, "udp, tcp-active or tcp-passive", "protocol %s is unknown", imported.Quote(s.Args[0]))
		return
	}
	e.applyAs(s, "proto", word)
}

// vyosAddress applies local-address, the router's address in the tunnel, or remote-address, the gateway's address.
func (e *entry) vyosAddress(s tunnelconf.Option) {
	const routerEnd, gatewayEnd = 0, 1
	end := routerEnd
	if s.Name == "remote-address" {
		end = gatewayEnd
	}
	isIPv6 := e.TakeAddress(end, s)
	if e.im.out.Version == V12 && isIPv6 {
		e.Warn(s.Line, "", "vyos 1.2 has no ipv6 addresses in a tunnel")
	}
}

func (e *entry) vyosHash(s tunnelconf.Option) {
	digest, known := digestNamed(s.Args[0])
	if !known {
		e.Refuse(s.Line, "sha256 or another one of VyOS", "hash %s is unknown", imported.Quote(s.Args[0]))
		return
	}
	e.applyAs(s, "auth", string(digest))
}

// vyosInterval applies "keep-alive interval", the seconds between the router's pings. VyOS 1.2 uses its defaults for both
// interval and failure-count unless both are set (Config.pm of vyatta-openvpn, get_command).
func (e *entry) vyosInterval(s tunnelconf.Option) {
	// Apply parses the value, and Ping returns the number. A second "ping" overrides the first.
	e.applyAs(s, "ping", s.Args[0])
	interval, _ := e.Ping()
	count, _ := e.node.value("keep-alive", "failure-count")
	bothSet := count != "" && count != "0" && interval != 0
	if e.im.out.Version == V12 && !bothSet {
		e.applyAs(s, "ping", strconv.Itoa(defaultInterval))
	}
}

// vyosFailureCount applies "keep-alive failure-count" as ping-restart. The value is a number of pings in VyOS 1.2, and a
// number of seconds in later releases.
func (e *entry) vyosFailureCount(s tunnelconf.Option) {
	// Apply parses the value, and PingRestart returns the number. A second "ping-restart" overrides the first.
	e.applyAs(s, "ping-restart", s.Args[0])
	count, line := e.PingRestart()
	accepted := line == s.Line // Apply records the line only for a valid number
	if !accepted || count > maxFailureCount {
		e.Refuse(s.Line, "60", "failure-count %s is not a number from 0 to %d", imported.Quote(s.Args[0]), maxFailureCount)
		return
	}
	interval, intervalLine := e.Ping()
	if intervalLine == 0 {
		interval = defaultInterval
	}
	switch {
	case e.im.out.Version == V12 && (count == 0 || intervalLine == 0): // VyOS 1.2 uses its default unless both values are set
		e.applyAs(s, "ping-restart", strconv.Itoa(defaultRestart))
	case e.im.out.Version == V12:
		e.applyAs(s, "ping-restart", strconv.Itoa(count*interval))
	case count > 0 && count < 2*interval:
		seconds := count
		e.Warn(s.Line, "keep-alive failure-count "+suggestedFailureCount(interval)+" on the router",
			"failure-count is in seconds since vyos 1.3: the router restarts after %d s without a packet and pings every %d s, so that an idle tunnel flaps; the gateway pings more often to keep it up", seconds, interval)
	}
}

func (e *entry) vyosRole(s tunnelconf.Option) {
	switch s.Args[0] {
	case "active":
		e.applyAs(s, "tls-client")
	case "passive":
		e.applyAs(s, "tls-server")
	default:
		e.Refuse(s.Line, "active or passive", "tls role %s is unknown", imported.Quote(s.Args[0]))
	}
}

// vyosCipher translates the cipher names of VyOS, some of which are misleading.
func (e *entry) vyosCipher(s tunnelconf.Option) {
	const useAES = "encryption cipher aes256 on the router, and import again"
	word, version := s.Args[0], e.im.out.Version
	blowfish := word == "bf128" || word == "bf256"
	cipher, known := cipherNamed(word)
	switch {
	case word == "des":
		e.Refuse(s.Line, "aes256", "cipher des is broken, and the gateway does not have it")
	case blowfish && version == V14:
		e.Refuse(s.Line, useAES, "openvpn of vyos 1.4 does not start with cipher %s", word)
	case blowfish && version == V15:
		e.Refuse(s.Line, useAES, "vyos 1.5 has no cipher %s", word)
	case word == "bf256" && version == V13:
		e.Refuse(s.Line, useAES, "vyos 1.3 makes a key of 24 bits out of bf256")
	case word == "bf256":
		e.Refuse(s.Line, "another cipher on the router, such as aes256", "the gateway has Blowfish with keys of 128 bits only")
	case !known:
		e.Refuse(s.Line, "aes256 or another one of VyOS", "cipher %s is unknown", imported.Quote(word))
	default:
		e.applyAs(s, "cipher", string(cipher))
	}
}

// vyosOption applies the options in openvpn-option, which VyOS passes to OpenVPN verbatim.
func (e *entry) vyosOption(s tunnelconf.Option) {
	if e.im.out.Version <= V13 {
		e.Warn(s.Line, "reset openvpn interface "+e.Interface(), "a changed openvpn-option may need a restart by hand on this version")
	}
	list, problem := tunnelconf.ParseArguments(s.Args[0])
	if problem != "" {
		e.Refuse(s.Line, pasteAgain, "openvpn-option: %s", problem)
		return
	}
	for _, o := range list {
		o.Line = s.Line
		o.Source = "openvpn-option " + o.Name
		e.Apply(o)
	}
}

// vyosSecret applies "shared-secret-key NAME", which names a static key in the section pki.
func (e *entry) vyosSecret(s tunnelconf.Option) { e.sharedSecret(s, "secret") }

func (e *entry) vyosCryptKey(s tunnelconf.Option) { e.sharedSecret(s, "tls-crypt") }

// sharedSecret applies an option whose key is in the section pki, under the name in the setting's value.
// If the configuration hides the key, the option gets the name of the object instead, and the operator supplies the file.
func (e *entry) sharedSecret(s tunnelconf.Option, option string) {
	object := s.Args[0]
	text, line := e.im.root.value("pki", "openvpn", "shared-secret", object, "key")
	if isHidden(text) {
		e.Warn(s.Line, "", "pki openvpn shared-secret %s key is not in the file", object)
		e.applyAs(s, option, "pki openvpn shared-secret "+object)
		return
	}
	text = "-----BEGIN OpenVPN Static key V1-----\n" + text + "\n-----END OpenVPN Static key V1-----\n"
	if _, err := openvpn.ParseStaticKey([]byte(text)); err != nil { // the error is not shown, because it could quote the secret
		e.Refuse(line, "512 hexadecimal digits, in one line", "pki openvpn shared-secret %s is not a static key", object)
		return
	}
	e.applyInline(s, option, text)
}

// isHidden reports whether a secret is missing from the input, or was redacted with stars or with the letter x.
func isHidden(text string) bool { return strings.Trim(text, "*xX") == "" }

// vyosAuthority applies one value of "tls ca-certificate", and appends its certificate to those of earlier values.
// If the certificate is not available and no CA is set yet, the option gets the name of the object instead.
func (e *entry) vyosAuthority(s tunnelconf.Option) {
	earlier, line := e.CA()
	if der := e.certificate(s.Line, "ca", s.Args[0]); der != nil {
		e.applyInline(s, "ca", earlier+string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	} else if line == 0 {
		e.applyAs(s, "ca", "pki ca "+s.Args[0])
	}
}

func (e *entry) vyosCertificate(s tunnelconf.Option) {
	if der := e.certificate(s.Line, "certificate", s.Args[0]); der != nil {
		e.applyInline(s, "cert", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	}
}

// certificate returns the DER form of "pki KIND NAME certificate". line is the line that refers to the certificate.
// The result is nil after a warning if the certificate is missing, and after a refusal if it is invalid.
func (e *entry) certificate(line int, kind, name string) []byte {
	text, at := e.im.root.value("pki", kind, name, "certificate")
	if isHidden(text) {
		e.Warn(line, "", "pki %s %s certificate is not in the file", kind, name)
		return nil
	}
	der, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(text), ""))
	if err == nil {
		_, err = x509.ParseCertificate(der)
	}
	if err != nil {
		e.Refuse(at, "the whole line, as the router prints it", "pki %s %s certificate is invalid", kind, name)
		return nil
	}
	return der
}
