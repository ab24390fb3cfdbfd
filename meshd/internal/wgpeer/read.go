package wgpeer

import (
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// MaxSize is the size in bytes of the largest file to import. A file with 256 peers that use every setting has about 100 KB.
const MaxSize = 1 << 20

// file is a parsed wg-quick file.
type file struct {
	line         int // the line of [Interface], or 0
	key          wireguard.Secret
	port         uint16
	mtu          int
	addresses    []netip.Prefix // with host bits
	addressLines []int          // the line of each entry of addresses
	masquerades  bool           // a hook, such as PostUp, sets up source NAT
	peers        []*filePeer
	faults       inputerr.List // errors that prevent the import
	notes        inputerr.List // remarks that do not prevent the import
}

// filePeer is a [Peer] section.
type filePeer struct {
	line      int
	comment   candidate // the name that the comments give the peer
	key       wireguard.PublicKey
	psk       wireguard.Secret
	endpoint  string
	keepalive int
	allowed   []netip.Prefix
}

// ignoredSettings maps the settings that meshd does not import to the reason.
var ignoredSettings = map[string]string{
	"dns":        "meshd changes no DNS settings",
	"table":      "meshd installs the routes itself",
	"preup":      "meshd runs no commands; it forwards between the peers and the mesh",
	"postup":     "meshd runs no commands; it forwards between the peers and the mesh",
	"predown":    "meshd runs no commands; it forwards between the peers and the mesh",
	"postdown":   "meshd runs no commands; it forwards between the peers and the mesh",
	"saveconfig": "meshd never writes its configuration",
	"fwmark":     "meshd marks no packets of plain peers",
}

// sourceNAT matches a hook that sets up source NAT, with iptables, nft or firewall-cmd.
var sourceNAT = regexp.MustCompile(`(?i)masquerade|\bsnat\b`)

// noInternet is the advice for peers that have reached the internet through this machine.
const noInternet = "the peers reach the mesh, but not the internet, until this gateway is an exit: add \"offerExit: true\", and run meshd grants add GATEWAY --exit on an issuer (docs/migrate-tunnels.md)"

// read parses a file as wg(8) and wg-quick(8) do: sections and keys may be in any case, "#" begins a comment anywhere,
// and a list may be spread over several lines with the same key.
func read(text string) *file {
	f := new(file)
	r := reader{file: f}
	n := 0
	for line := range strings.Lines(text) {
		n++
		r.readLine(n, plaintext.Spaces(line))
	}
	r.names.empty() // the end of the file
	switch {
	case f.line == 0:
		f.faults = append(f.faults, inputerr.At(0, "has no [Interface]", "the file of wg-quick, such as /etc/wireguard/wg0.conf"))
	case len(f.peers) == 0:
		f.faults = append(f.faults, inputerr.At(0, "has no [Peer]", "a file with the peers that shall be in the mesh"))
	}
	for _, p := range f.peers {
		if p.key.IsZero() {
			f.faults = append(f.faults, inputerr.At(p.line, "this peer has no PublicKey", "the line PublicKey = …, or a file without the peer"))
		}
	}
	return f
}

// reader fills in a file line by line. It records a fault for an invalid line and continues, so that one run finds all
// faults. In its methods, n is the number of the line.
type reader struct {
	file        *file
	peer        *filePeer // the current [Peer], or nil
	inInterface bool      // the current section is [Interface]
	names       namer     // finds the names of the peers in the comments
}

// readLine parses the line with number n.
func (r *reader) readLine(n int, line string) {
	setting, comment, commented := strings.Cut(line, "#")
	setting = strings.TrimSpace(setting)
	if commented { // deferred, so that a comment after "[Peer]" belongs to the section that this line begins
		defer r.names.comment(comment, strings.Contains(setting, "="))
	}
	switch {
	case setting == "" && commented: // a line with only a comment does not count as an empty line
	case setting == "":
		r.names.empty()
	case strings.EqualFold(setting, "[interface]"):
		if r.file.line != 0 {
			r.fault(n, "a second [Interface]", "one file for each interface")
		}
		r.inInterface = true
		r.peer = nil
		r.file.line = n
		r.names.section(nil)
	case strings.EqualFold(setting, "[peer]"):
		r.inInterface = false
		r.peer = &filePeer{line: n}
		r.file.peers = append(r.file.peers, r.peer)
		r.names.section(&r.peer.comment)
	default:
		r.names.setting()
		key, value, ok := strings.Cut(setting, "=")
		key, value = strings.ToLower(strings.TrimSpace(key)), strings.TrimSpace(value)
		switch {
		case !ok:
			r.fault(n, fmt.Sprintf("%q is not a setting", short(setting)), "NAME = VALUE, or a comment after #")
		case r.inInterface:
			r.interfaceLine(n, key, value)
		case r.peer != nil:
			r.peerLine(n, key, value)
		default:
			r.fault(n, fmt.Sprintf("%q comes before [Interface]", short(key)), "the section first")
		}
	}
}

func (r *reader) fault(n int, problem, fix string) {
	r.file.faults = append(r.file.faults, inputerr.At(n, problem, fix))
}

func (r *reader) interfaceLine(n int, key, value string) {
	f := r.file
	switch key {
	case "privatekey":
		f.key = r.secret(n, "PrivateKey", value)
	case "listenport":
		f.port = uint16(r.number(n, "ListenPort", value, 65535))
	case "mtu":
		f.mtu = r.number(n, "MTU", value, 65535)
	case "address":
		for _, a := range r.prefixes(n, "Address", value) {
			f.addresses = append(f.addresses, a)
			f.addressLines = append(f.addressLines, n)
		}
	default:
		switch why, known := ignoredSettings[key]; {
		case !known:
			r.fault(n, fmt.Sprintf("%q is not known in [Interface]", short(key)), "remove the line if the tunnel works without it")
		case value == "": // an empty setting needs no note
		case sourceNAT.MatchString(value) && !f.masquerades: // only the first such hook gets the long advice
			f.masquerades = true
			f.notes = append(f.notes, inputerr.At(n, key+" is not imported, and masquerading ends", noInternet))
		default:
			f.notes = append(f.notes, inputerr.At(n, key+" is not imported", why))
		}
	}
}

func (r *reader) peerLine(n int, key, value string) {
	p := r.peer
	switch key {
	case "publickey":
		public, err := wireguard.ParsePublicKey(value)
		if err != nil {
			r.fault(n, "PublicKey: "+err.Error(), "the complete key, as wg show prints it")
			public = wireguard.PublicKey{1} // not zero, so that read does not also report a missing key
		}
		p.key = public
	case "presharedkey":
		p.psk = r.secret(n, "PresharedKey", value)
	case "endpoint":
		p.endpoint = value
	case "persistentkeepalive":
		if !strings.EqualFold(value, "off") {
			p.keepalive = r.number(n, "PersistentKeepalive", value, 65535)
		}
	case "allowedips":
		for _, a := range r.prefixes(n, "AllowedIPs", value) {
			p.allowed = append(p.allowed, a.Masked())
		}
	default:
		r.fault(n, fmt.Sprintf("%q is not known in [Peer]", short(key)), "remove the line if the tunnel works without it")
	}
}

func (r *reader) secret(n int, name, value string) wireguard.Secret {
	s, err := wireguard.ParseSecret(value)
	if err != nil { // the message omits the value, which may be almost the real key
		r.fault(n, name+": "+err.Error(), "the complete key, from a copy of the file that is not redacted")
	}
	return s
}

func (r *reader) number(n int, name, value string, most int) int {
	v, err := strconv.Atoi(value)
	if err != nil || v < 0 || v > most {
		r.fault(n, fmt.Sprintf("%s %q", name, short(value)), fmt.Sprintf("a number from 0 to %d", most))
		return 0
	}
	return v
}

// prefixes parses a comma-separated list of prefixes. An address without a length is a host prefix.
func (r *reader) prefixes(n int, name, value string) []netip.Prefix {
	var out []netip.Prefix
	for word := range strings.SplitSeq(value, ",") {
		if word = strings.TrimSpace(word); word == "" {
			continue
		}
		p, err := netip.ParsePrefix(word)
		if addr, addrErr := netip.ParseAddr(word); addrErr == nil && addr.Zone() == "" {
			p, err = netip.PrefixFrom(addr, addr.BitLen()), nil
		}
		if err != nil || p.Addr().Is4In6() {
			r.fault(n, fmt.Sprintf("%s %q", name, short(word)), "a prefix, such as 192.168.30.0/24")
			continue
		}
		out = append(out, p)
	}
	return out
}

// short cuts a text from the file to 40 characters, for a message.
func short(s string) string {
	if r := []rune(s); len(r) > 40 {
		return string(r[:40]) + "…"
	}
	return s
}
