package tunnelconf

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// YAML returns the gateway's end as a list item of meshd.yaml, indented to follow the key "openvpn:". Call Finish first.
func (e *Entry) YAML() string {
	var b strings.Builder
	line := func(key string, value any) { fmt.Fprintf(&b, "    %s: %v\n", key, value) }
	fmt.Fprintf(&b, "  - name: %s\n", quote(e.Name))
	line("mode", e.mode)
	line("transport", e.transport)
	if e.transport != "tcp-connect" {
		line("listen", quote(":"+strconv.Itoa(int(e.listen))))
	}
	if e.remote != "" {
		line("remote", quote(e.remote))
	}
	b.WriteString("    tunnel:\n")
	for _, pair := range []struct {
		key  string
		addr netip.Addr
	}{{"local", e.tunnel.Local}, {"peer", e.tunnel.Peer}, {"local6", e.tunnel.Local6}, {"peer6", e.tunnel.Peer6}} {
		if pair.addr.IsValid() {
			line("  "+pair.key, quote(pair.addr.String()))
		}
	}
	if e.tunnel.MTU != 0 {
		line("  mtu", e.tunnel.MTU)
	}
	e.yamlKeys(line, &b)
	if e.framing != openvpn.FramingNone {
		line("compression", e.framing)
	}
	if e.fragment != 0 {
		line("fragment", e.fragment)
	}
	line("ping", fmt.Sprintf("%ds", e.pingInterval))
	line("pingRestart", fmt.Sprintf("%ds", e.pingRestart))
	b.WriteString("    prefixes:\n")
	for _, p := range e.router.Prefixes {
		fmt.Fprintf(&b, "      - %s\n", quote(p.String()))
	}
	return b.String()
}

// yamlKeys writes the keys, the ciphers and the TLS settings. line writes one key with its value to b.
func (e *Entry) yamlKeys(line func(string, any), b *strings.Builder) {
	if e.mode == conf.ModeStatic {
		line("key", quote(e.keyName()))
		if e.keyDirection != openvpn.DirectionNone {
			line("keyDirection", e.keyDirection)
		}
	}
	if e.cipher != "" {
		line("cipher", e.cipher)
	}
	if len(e.dataCiphers) > 0 {
		line("dataCiphers", "["+JoinCiphers(e.dataCiphers)+"]")
	}
	line("auth", e.auth)
	if e.mode == conf.ModeStatic {
		return
	}
	b.WriteString("    tls:\n")
	line("  cert", quote(e.Name+".crt"))
	line("  key", quote(e.Name+".pem"))
	if e.ca {
		line("  ca", quote(e.Name+"-ca.crt"))
	}
	if len(e.fingerprints) > 0 {
		b.WriteString("      peerFingerprints:\n")
		for _, f := range e.fingerprints {
			fmt.Fprintf(b, "        - %s\n", quote(f))
		}
	}
	if e.wrapKey != "" {
		line("  wrap", e.wrapKind)
		line("  wrapKey", quote(e.wrapKey))
		if d := opposite(e.direction.value); e.wrapKind == openvpn.WrapAuth && d != openvpn.DirectionNone {
			line("  wrapDirection", d)
		}
	}
	if e.tlsMin != "" {
		line("  minVersion", quote(e.tlsMin))
	}
}

// quote returns s as a YAML scalar. It leaves s unquoted only if YAML is sure to read s as a string: s is a simple word
// that begins with a letter, or an IPv4 address or prefix. Go's escapes of printable text are valid in YAML too.
func quote(s string) string {
	special := func(r rune) bool { return !isLetter(r) && !isDigit(r) && !strings.ContainsRune("._/-", r) }
	isWord := s != "" && isLetter(rune(s[0])) && !isReserved(s)
	isIPv4 := s != "" && strings.Count(s, ".") == 3 && strings.Trim(s, "0123456789./") == ""
	if !strings.ContainsFunc(s, special) && (isWord || isIPv4) {
		return s
	}
	return strconv.QuoteToASCII(s)
}

// isReserved reports whether YAML 1.1 reads the word as something other than
// text.
func isReserved(s string) bool {
	switch strings.ToLower(s) {
	case "y", "n", "yes", "no", "true", "false", "on", "off", "null":
		return true
	}
	return false
}
