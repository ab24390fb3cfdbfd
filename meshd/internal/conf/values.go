package conf

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// This file has the readers of single values, most of them for the entries of openvpn and wireguard.

// direction reads OpenVPN's key direction.
func (p *parser) direction(out *openvpn.Direction) yamldoc.Read {
	return yamldoc.Choice(&p.Reader, out, openvpn.Direction.String, openvpn.DirectionNone, openvpn.Direction0, openvpn.Direction1)
}

// listen reads ADDRESS:PORT, or :PORT for every address. In the second form, the address of out is the zero value.
func (p *parser) listen(out *netip.AddrPort) yamldoc.Read {
	const want = "ADDRESS:PORT or :PORT, such as 203.0.113.7:1195, [2001:db8::7]:1195 or :1195"
	return yamldoc.Parsed(&p.Reader, out, want, func(text string) (netip.AddrPort, error) {
		if port, anyAddress := strings.CutPrefix(text, ":"); anyAddress {
			v, err := portNumber(port)
			return netip.AddrPortFrom(netip.Addr{}, v), err
		}
		addr, err := netip.ParseAddrPort(text)
		if err == nil && (addr.Port() == 0 || addr.Addr().IsMulticast()) {
			err = os.ErrInvalid
		}
		return netip.AddrPortFrom(addr.Addr().Unmap(), addr.Port()), err
	})
}

// portNumber reads a port from 1 to 65535.
func portNumber(text string) (uint16, error) {
	v, err := strconv.ParseUint(text, 10, 16)
	if v == 0 {
		err = errors.Join(err, os.ErrInvalid)
	}
	return uint16(v), err
}

// remote reads HOST, HOST:PORT or an address with or without port.
func (p *parser) remote(out *string) yamldoc.Read {
	return p.Matched(out, "HOST:PORT, such as 203.0.113.7:1195 or router30.example.org:1195", isValidRemote)
}

// isValidRemote reports whether text is a host name or the address of one host, with an optional port.
func isValidRemote(text string) bool {
	host := text
	_, addrErr := netip.ParseAddr(strings.Trim(text, "[]"))
	hasPort := addrErr != nil && strings.Contains(text, ":") // the colons of a bare IPv6 address do not count
	if hasPort {
		name, port, err := net.SplitHostPort(text)
		_, portErr := portNumber(port)
		if err != nil || portErr != nil {
			return false
		}
		host = name
	}
	isForbidden := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`/\@,;"'`, r) }
	if host == "" || len(host) > maxHost || strings.ContainsFunc(host, isForbidden) {
		return false
	}
	if addr, err := netip.ParseAddr(host); err == nil {
		return !addr.IsUnspecified() && !addr.IsMulticast()
	}
	return true
}

// hostAddr reads the address of one end of a tunnel: an IPv6 address if ipv6 is set, and otherwise an IPv4 address.
func (p *parser) hostAddr(out *netip.Addr, ipv6 bool) yamldoc.Read {
	want := "an IPv4 address, such as 10.90.0.1"
	if ipv6 {
		want = "an IPv6 address, such as fd90::1"
	}
	read := yamldoc.Parsed(&p.Reader, out, want, func(text string) (netip.Addr, error) {
		addr, err := netip.ParseAddr(text)
		wrongFamily := addr.Is4() == ipv6 || addr.Is4In6()
		unroutable := addr.Zone() != "" || addr.IsUnspecified() || addr.IsMulticast() || addr.IsLoopback() || addr.IsLinkLocalUnicast()
		if wrongFamily || unroutable {
			err = os.ErrInvalid
		}
		return addr, err
	})
	return func(n *yaml.Node, field string) {
		// read refuses a link-local address too, but its fault does not give the reason.
		if addr, err := netip.ParseAddr(n.Value); err == nil && ipv6 && addr.IsLinkLocalUnicast() {
			p.Fault(field, yamldoc.Short(n.Value)+" is link-local, and nothing can be routed to it", "another IPv6 address on both ends, such as fd90::1")
			return
		}
		read(n, field)
	}
}

func (p *parser) cipher(out *openvpn.Cipher) yamldoc.Read {
	return yamldoc.Parsed(&p.Reader, out, "a cipher, such as AES-256-GCM or AES-256-CBC", openvpn.ParseCipher)
}

func (p *parser) ciphers(n *yaml.Node, field string) (out []openvpn.Cipher) {
	first := map[string]string{}
	p.List(n, field, "a list of ciphers, best first", maxCiphers, func(n *yaml.Node, field string) {
		var c openvpn.Cipher
		p.cipher(&c)(n, field)
		if c != "" && p.Unique(first, string(c), field, "each cipher once") {
			out = append(out, c)
		}
	})
	p.notEmpty(n, field, "ciphers; without this line AES-256-GCM, AES-128-GCM and CHACHA20-POLY1305")
	return out
}

func (p *parser) fingerprints(n *yaml.Node, field string) (out []openvpn.Fingerprint) {
	const want = "the SHA-256 of a certificate, 32 bytes in hexadecimal"
	p.List(n, field, "a list of fingerprints", maxFingerprints, func(n *yaml.Node, field string) {
		var f openvpn.Fingerprint
		yamldoc.Parsed(&p.Reader, &f, want, openvpn.ParseFingerprint)(n, field)
		out = append(out, f)
	})
	p.notEmpty(n, field, want)
	return out
}

func (p *parser) fragment(out *int) yamldoc.Read {
	want := fmt.Sprintf("0 for none, or a number from %d to %d", minFragmentSize, maxTunnelMTU)
	return func(n *yaml.Node, field string) {
		text, ok := p.Scalar(n, field, want)
		if !ok {
			return
		}
		v, err := strconv.Atoi(text)
		inRange := v >= minFragmentSize && v <= maxTunnelMTU
		allowed := v == 0 || inRange
		if err != nil || !allowed {
			p.Fault(field, yamldoc.Short(text), want)
			return
		}
		*out = v
	}
}

// duration reads whole seconds, such as 10s, 1h30m or 7d.
func (p *parser) duration(out *time.Duration, low, high time.Duration) yamldoc.Read {
	want := fmt.Sprintf("a duration of whole seconds from %s to %s", textfmt.Duration(low), textfmt.Duration(high))
	return yamldoc.Parsed(&p.Reader, out, want, func(text string) (time.Duration, error) {
		v, err := textfmt.ParseDuration(text)
		if v < low || v > high || v%time.Second != 0 {
			err = os.ErrInvalid
		}
		return v, err
	})
}

// attachedPrefixes reads the networks behind a router, a peer or a client: at least one prefix, and no overlaps.
func (p *parser) attachedPrefixes(n *yaml.Node, field string) (out []netip.Prefix) {
	const want = "what is behind the router, such as 192.168.30.0/24"
	var seen []seenLAN
	p.List(n, field, "a list of prefixes: "+want, maxRoutes, func(n *yaml.Node, field string) {
		if prefix, ok := p.Prefix(n, field); ok && p.checkLAN(&seen, field, prefix) {
			out = append(out, prefix)
		}
	})
	p.notEmpty(n, field, want)
	return out
}

// compatibility accepts only the defaults that every gateway has. A line that asks for others is an error, because a
// gateway that ignored the line would allow more than its operator wants.
func (p *parser) compatibility(n *yaml.Node, field string) {
	if !p.Keyword(n, core.Compatibility) {
		p.Fault(field, yamldoc.Describe(n), core.Compatibility+", the only defaults of this release; docs/upgrading.md lists what they open")
	}
}
