package facts

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// parseNetwork parses a line of ip, ss, nft or iptables-legacy. It drops the entries beyond maxEntry without an error.
func (p *parser) parseNetwork(key, value string) error {
	f := p.facts
	switch key {
	case "address":
		a, err := parseAddress(value)
		if err != nil || len(f.Addresses) >= maxEntry {
			return errors.Join(err) // nil if the list is only full
		}
		f.Addresses = append(f.Addresses, a)
	case "link":
		name, mac := parseLink(value)
		if mac != "" && len(f.MACs) < maxEntry {
			f.MACs[name] = mac
		}
	case "route", "route6":
		r, ok, err := parseRoute(value, key == "route6")
		if err != nil || !ok || len(f.Routes) >= maxEntry {
			return err
		}
		f.Routes = append(f.Routes, r)
	case "listen":
		l, err := parseListener(value)
		if err != nil || len(f.Listening) >= maxEntry {
			return err
		}
		f.Listening = append(f.Listening, l)
	case "nft", "nftdrop":
		p.chain.parseNFT(f, value)
	case "legacy":
		p.chain.parseLegacy(f, value)
	}
	return nil
}

// parseAddress reads a line of "ip -o address":
//
//	2: eth0    inet 10.0.0.1/24 brd 10.0.0.255 scope global eth0\ valid_lft ...
func parseAddress(line string) (Address, error) {
	fields := strings.Fields(line)
	if len(fields) < 4 || (fields[2] != "inet" && fields[2] != "inet6") {
		return Address{}, fmt.Errorf("%.80q is not an address", line)
	}
	text := fields[3]
	if len(fields) > 5 && fields[4] == "peer" { // On a point-to-point link, the prefix length follows the peer's address.
		if _, bits, ok := strings.Cut(fields[5], "/"); ok && !strings.Contains(text, "/") {
			text += "/" + bits
		}
	}
	if !strings.Contains(text, "/") {
		text += map[string]string{"inet": "/32", "inet6": "/128"}[fields[2]]
	}
	prefix, err := netip.ParsePrefix(text)
	if err != nil {
		return Address{}, fmt.Errorf("%.80q is not an address", line)
	}
	if !isName(fields[1]) {
		return Address{}, fmt.Errorf("%.80q names no interface", line)
	}
	return Address{Interface: fields[1], Prefix: prefix, Refused: strings.Contains(line, " dadfailed ")}, nil
}

// isName reports whether a word is safe in a shell command without quoting. The usual names of interfaces, tables and
// chains are safe, but a hostile host may report any text.
func isName(word string) bool {
	return word != "" && len(word) <= 64 && !strings.HasPrefix(word, "-") && strings.Trim(word, nameLetters) == ""
}

const nameLetters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-@:"

// parseLink reads a line of "ip -o link" and returns the interface's name and
// hardware address; the latter is empty where there is none.
func parseLink(line string) (name, mac string) {
	fields := strings.Fields(line)
	if len(fields) < 2 {
		return "", ""
	}
	name, _, _ = strings.Cut(strings.TrimSuffix(fields[1], ":"), "@") // In "eth0@if7", if7 is the other end of the link.
	for i, field := range fields[:len(fields)-1] {
		if field == "link/ether" {
			return name, fields[i+1]
		}
	}
	return name, ""
}

// parseRoute reads a line of "ip route". ok is false if the line is not a unicast route, for example if it is a next hop
// of a multipath route.
func parseRoute(line string, ipv6 bool) (r Route, ok bool, err error) {
	fields := strings.Fields(line)
	if len(fields) == 0 || fields[0] == "nexthop" {
		return Route{}, false, nil
	}
	switch fields[0] {
	case "unicast":
		fields = fields[1:]
	case "blackhole", "unreachable", "prohibit", "throw", "multicast", "local", "broadcast", "anycast":
		return Route{}, false, nil
	}
	if len(fields) == 0 {
		return Route{}, false, nil
	}
	if r.Prefix, err = parseDestination(fields[0], ipv6); err != nil {
		return Route{}, false, fmt.Errorf("%.80q is not a route", line)
	}
	for i, field := range fields[:len(fields)-1] {
		switch field {
		case "via":
			next := fields[i+1]
			if next == "inet6" && i+2 < len(fields) { // an IPv4 route with an IPv6 next hop
				next = fields[i+2]
			}
			if r.Via, err = netip.ParseAddr(next); err != nil {
				return Route{}, false, fmt.Errorf("%.80q is not a route", line)
			}
		case "dev":
			r.Device = fields[i+1]
		case "proto":
			r.Protocol = fields[i+1]
		}
	}
	return r, true, nil
}

// parseDestination parses the destination of a route: "default", an address or a prefix. ipv6 selects the family of "default".
func parseDestination(text string, ipv6 bool) (netip.Prefix, error) {
	if text == "default" {
		if ipv6 {
			return netip.PrefixFrom(netip.IPv6Unspecified(), 0), nil
		}
		return netip.PrefixFrom(netip.IPv4Unspecified(), 0), nil
	}
	if !strings.Contains(text, "/") {
		a, err := netip.ParseAddr(text)
		if err != nil {
			return netip.Prefix{}, err
		}
		return netip.PrefixFrom(a, a.BitLen()), nil
	}
	return netip.ParsePrefix(text)
}

// parseListener reads a line of "ss -Htlnp":
//
//	LISTEN 0 4096 127.0.0.53%lo:53 0.0.0.0:* users:(("systemd-resolve",pid=1,fd=14))
func parseListener(line string) (Listener, error) {
	fields := strings.Fields(line)
	if len(fields) < 5 {
		return Listener{}, fmt.Errorf("%.80q is not a listener", line)
	}
	address, number, hasPort := strings.CutLast(fields[3], ":")
	if !hasPort {
		return Listener{}, fmt.Errorf("%.80q is not a listener", line)
	}
	port, err := strconv.ParseUint(number, 10, 16)
	if err != nil {
		return Listener{}, fmt.Errorf("%.80q has no port", line)
	}
	// ss prints "*" for a socket that listens on all addresses, and Addr then stays unspecified.
	l := Listener{Port: uint16(port), Addr: netip.IPv6Unspecified()}
	text, _, _ := strings.Cut(strings.Trim(address, "[]"), "%")
	text = strings.Trim(text, "[]") // In "[fe80::1]%eth0", the closing bracket precedes the interface.
	if text != "*" {
		if l.Addr, err = netip.ParseAddr(text); err != nil {
			return Listener{}, fmt.Errorf("%.80q has no address", line)
		}
	}
	if _, after, ok := strings.Cut(line, `(("`); ok {
		l.Process, _, _ = strings.Cut(after, `"`)
	}
	return l, nil
}

// ResolvConf returns the path of the file with the name servers that pods can query. With systemd-resolved,
// /etc/resolv.conf is not that file, because it names a loopback address of the host.
func (f *Facts) ResolvConf() string {
	if f.Units["systemd-resolved"].Active == "active" {
		return "/run/systemd/resolve/resolv.conf"
	}
	return "/etc/resolv.conf"
}
