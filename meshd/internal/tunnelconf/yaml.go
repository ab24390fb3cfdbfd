package tunnelconf

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// YAML is the entry as text of meshd.yaml, indented below openvpn.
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
	line("ping", fmt.Sprintf("%ds", e.pingEvery))
	line("pingRestart", fmt.Sprintf("%ds", e.pingRestart))
	b.WriteString("    prefixes:\n")
	for _, p := range e.router.Prefixes {
		fmt.Fprintf(&b, "      - %s\n", quote(p.String()))
	}
	return b.String()
}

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
		if d := opposite(e.direction.v); e.wrapKind == openvpn.WrapAuth && d != openvpn.DirectionNone {
			line("  wrapDirection", d)
		}
	}
	if e.tlsMin != "" {
		line("  minVersion", quote(e.tlsMin))
	}
}

// quote is a YAML scalar. Words that could be read as something else, or that
// come from elsewhere, are quoted; Go's escapes of printable text are YAML's.
func quote(s string) string {
	plain := func(r rune) bool {
		return r >= '0' && r <= '9' || r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || strings.ContainsRune("._/-", r)
	}
	letter := s != "" && (s[0] >= 'a' && s[0] <= 'z' || s[0] >= 'A' && s[0] <= 'Z')
	digitsAndDots := s != "" && strings.Count(s, ".") == 3 && strings.Trim(s, "0123456789./") == ""
	if !strings.ContainsFunc(s, func(r rune) bool { return !plain(r) }) && (letter && !isReserved(s) || digitsAndDots) {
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
