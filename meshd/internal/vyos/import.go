package vyos

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/meshd/internal/imported"
	"github.com/planetmesh/planetmesh/meshd/internal/tunnelconf"
)

// ImportOptions is what a router's configuration does not say.
type ImportOptions struct {
	Version   Version        // 0 means to detect it from the commands
	Interface string         // vtunN of the tunnel to take; empty means the first
	Router    string         // address or name of the router, as the gateway reaches it; empty means what the router says, or to learn it
	Prefixes  []netip.Prefix // behind the router; empty means to guess them from its interfaces
	Now       time.Time      // when certificates are judged; zero means not to
	File      string         // name of the text, for the tunnel of an openvpn, which has none
}

// Imported is a router's site-to-site tunnels as attachments. One tunnel of Config is in force; other tunnels of the
// same router are comments, because each belongs to another gateway.
type Imported struct {
	imported.Result
	Version Version
	// Tunnels are the interfaces that were understood, in their order.
	Tunnels []string
}

// ErrNoTunnels says that a configuration has no site-to-site tunnel that could
// be imported. The warnings say why.
var ErrNoTunnels = errors.New("no site-to-site tunnel to import")

// ErrNoCommands says that a text is no configuration of a router.
var ErrNoCommands = errors.New("not a router configuration")

// Import reads what a router has: the output of "show configuration commands",
// a configuration with braces such as config.boot, commands typed in
// configuration mode, or the file of an openvpn. The error is ErrNoCommands or
// ErrNoTunnels; the result has the warnings all the same. Secrets are in Files
// alone.
func Import(text string, o ImportOptions) (*Imported, error) {
	im := &importer{out: new(Imported), options: o, reader: newReader(text)}
	im.read()
	switch {
	case im.commands > 0:
		im.version()
		im.findPrefixes()
		im.tunnels()
	case tunnelconf.IsFile(im.lines):
		im.out.Version, im.prefixes = o.Version, o.Prefixes
		im.optionFile()
	default:
		im.reportFaults("")
		return im.out, ErrNoCommands
	}
	im.write()
	slices.SortStableFunc(im.out.Warnings, func(a, b inputerr.Error) int { return a.Line - b.Line })
	slices.SortStableFunc(im.out.Passed, func(a, b imported.Passed) int { return a.Line - b.Line })
	if len(im.out.Tunnels) == 0 {
		return im.out, ErrNoTunnels
	}
	return im.out, nil
}

// importer is the state of one import.
type importer struct {
	*reader
	options  ImportOptions
	out      *Imported
	prefixes []netip.Prefix
	guessed  string // where prefixes are from; empty if they were given
	entries  []*tunnelconf.Entry
}

// reportFaults names the lines that could not be read, and reports whether one
// of them may change the tunnel.
func (im *importer) reportFaults(iface string) bool {
	concerned := false
	for i := range im.faults {
		f := &im.faults[i]
		if f.concerns(iface, im.guessed != "") {
			concerned = true
		}
		if !f.told {
			f.told = true
			im.out.Warn(f.line, f.fix, "%s", f.text)
		}
	}
	return concerned
}

// version detects the VyOS release from commands that only some releases have.
func (im *importer) version() {
	im.out.Version = im.options.Version
	if im.out.Version != 0 {
		return
	}
	if v, known := releaseOf(im.release); known {
		im.out.Version = v
		return
	}
	lowest, highest, line := V12, V15, 0
	found := func(n *node, low, high Version) {
		if n != nil {
			lowest, highest, line = max(lowest, low), min(highest, high), n.line
		}
	}
	all := im.root.get("interfaces", "openvpn")
	for _, name := range all.values() {
		t := all.get(name)
		for _, word := range t.get("encryption").values() {
			if _, is := cipherNamed(word); is || word == "des" || word == "bf256" {
				found(t.get("encryption"), V12, V12)
			}
		}
		found(t.get("encryption", "cipher"), V13, V15)
		found(t.get("encryption", "data-ciphers-fallback"), V15, V15)
		found(t.get("shared-secret-key-file"), V12, V13)
		found(t.get("shared-secret-key"), V14, V15)
		found(t.get("tls", "cert-file"), V12, V13)
		found(t.get("tls", "crypt-file"), V13, V13)
		found(t.get("tls", "certificate"), V14, V15)
		found(t.get("tls", "peer-fingerprint"), V14, V15)
		found(t.get("ip-version"), V15, V15)
	}
	found(im.root.get("pki"), V14, V15)
	found(im.root.get("protocols", "static", "interface-route"), V12, V13)
	found(im.root.get("protocols", "static", "interface-route6"), V12, V13)
	found(im.root.get("firewall", "ipv4"), V14, V15)
	switch {
	case lowest > highest:
		im.out.Warn(line, "--vyos-version", "this line and others are of different vyos versions; assuming %v", lowest)
		im.out.Version = lowest
	case lowest == highest:
		im.out.Version = lowest
	case highest == V13:
		// Of the two, 1.3 is the one whose keepalive counts are misread.
		im.out.Warn(0, "--vyos-version 1.2 or 1.3", "vyos 1.2 and 1.3 look the same here; assuming 1.3, whose failure-count is in seconds")
		im.out.Version = V13
	case lowest == V14:
		im.out.Version = V14
	default:
		im.out.Warn(0, "--vyos-version 1.2, 1.3, 1.4 or 1.5", "nothing here tells the version of vyos; assuming 1.4")
		im.out.Version = V14
	}
}

// releaseOf reads the last line of a config.boot: 1.2.6, 1.4-rolling-202306080317,
// 2025.09.10-0018-rolling, or v2.0.9 of EdgeOS, whose openvpn is set up as by
// VyOS 1.2: both come from Vyatta.
func releaseOf(text string) (Version, bool) {
	if strings.HasPrefix(text, "v1.") || strings.HasPrefix(text, "v2.") || strings.HasPrefix(text, "v3.") {
		return V12, true
	}
	if year, _, dotted := strings.Cut(text, "."); dotted && len(year) == 4 && strings.HasPrefix(year, "20") {
		return V15, true
	}
	for v := V12; v <= V15; v++ {
		if strings.HasPrefix(text, v.String()) {
			return v, true
		}
	}
	return 0, false
}

// findPrefixes finds what is behind the router: the private networks of its
// other interfaces.
func (im *importer) findPrefixes() {
	im.prefixes = im.options.Prefixes
	if len(im.prefixes) > 0 {
		return
	}
	var names []string
	for _, kind := range im.root.get("interfaces").values() {
		switch kind {
		case "openvpn", "tunnel", "wireguard", "vti", "dummy", "loopback", "pppoe", "l2tpv3", "vxlan", "geneve", "sstpc":
			continue
		}
		all := im.root.get("interfaces", kind)
		for _, name := range all.values() {
			for _, found := range lans(all.get(name)) {
				if !im.isUplink(found) && im.addPrefix(found) {
					names = append(names, name)
				}
			}
		}
	}
	im.guessed = strings.Join(slices.Compact(names), ", ")
	if len(im.prefixes) > 0 {
		im.out.Warn(0, "check them in the output, or name them with --prefix",
			"prefixes behind the router were guessed from %s: %s", im.guessed, joinPrefixes(im.prefixes))
	}
}

// isUplink reports whether p is an uplink network: the default gateway is in it,
// or the address that tunnels begin at.
func (im *importer) isUplink(p netip.Prefix) bool {
	var out []string
	for _, route := range []*node{
		im.root.get("protocols", "static", "route", "0.0.0.0/0", "next-hop"),
		im.root.get("protocols", "static", "route6", "::/0", "next-hop"),
		im.root.get("system", "gateway-address"), // of 1.2
	} {
		out = append(out, route.values()...)
	}
	all := im.root.get("interfaces", "openvpn")
	for _, name := range all.values() {
		out = append(out, all.get(name, "local-host").values()...)
	}
	return slices.ContainsFunc(out, func(word string) bool {
		addr, err := netip.ParseAddr(word)
		return err == nil && p.Contains(addr)
	})
}

// addPrefix adds p unless it is in what is there or around it.
func (im *importer) addPrefix(p netip.Prefix) bool {
	for _, other := range im.prefixes {
		if other.Overlaps(p) {
			return false
		}
	}
	im.prefixes = append(im.prefixes, p)
	return true
}

// lans are the private networks of an interface and its VLANs.
func lans(n *node) []netip.Prefix {
	var out []netip.Prefix
	for _, word := range n.get("address").values() {
		p, err := netip.ParsePrefix(word)
		single := err != nil || p.Bits() == p.Addr().BitLen()
		if !single && p.Addr().IsPrivate() && !p.Addr().Is4In6() {
			out = append(out, p.Masked())
		}
	}
	for _, kind := range []string{"vif", "vif-s", "vif-c"} {
		vifs := n.get(kind)
		for _, id := range vifs.values() {
			out = append(out, lans(vifs.get(id))...)
		}
	}
	return out
}

// tunnels reads every interface.
func (im *importer) tunnels() {
	all := im.root.get("interfaces", "openvpn")
	names := all.values()
	if im.options.Interface != "" && !slices.Contains(names, im.options.Interface) {
		im.out.Warn(0, "", "there is no interface %s", im.options.Interface)
	}
	for _, name := range names {
		if im.options.Interface != "" && name != im.options.Interface {
			continue
		}
		e := im.newEntry(name, all.get(name))
		broken := im.reportFaults(name)
		taken := e.readNode()
		if taken && broken {
			e.Refuse(0, "fix the lines that are reported here", "a line that could not be read may be about this tunnel")
		}
		if !taken || broken {
			continue
		}
		im.listReferences(name, e.Networks())
		im.entries = append(im.entries, e.Entry)
		im.out.Tunnels = append(im.out.Tunnels, name)
	}
	im.reportFaults("")
	for _, line := range im.passed {
		im.out.Pass(line, "no command")
	}
	im.shared(all)
}

// shared warns about tunnels with one key or one port.
func (im *importer) shared(all *node) {
	keys, ports := make(map[string]string), make(map[string]string)
	for _, name := range all.values() {
		t := all.get(name)
		for _, word := range []string{"shared-secret-key", "shared-secret-key-file"} {
			key, line := t.value(word)
			if other := keys[word+key]; key != "" && other != "" {
				im.out.Warn(line, "a key of its own for each", "%s has the key of %s; each decrypts what is for the other", name, other)
			}
			keys[word+key] = name
		}
		port, line := t.value("local-port")
		protocol, _ := t.value("protocol")
		if other := ports[protocol+port]; port != "" && other != "" {
			im.out.Warn(line, "a port of its own for each", "%s has the port of %s", name, other)
		}
		ports[protocol+port] = name
	}
}

// write makes the configuration file.
func (im *importer) write() {
	var b strings.Builder
	switch {
	case im.commands == 0:
		b.WriteString("# From the configuration of an OpenVPN.\n")
	case strings.HasPrefix(im.release, "v"):
		b.WriteString("# From the configuration of an EdgeOS router.\n")
	default:
		fmt.Fprintf(&b, "# From the configuration of a VyOS %v router.\n", im.out.Version)
	}
	if im.guessed != "" {
		fmt.Fprintf(&b, "# The prefixes were guessed from %s. The gateway's certificate must grant them.\n", im.guessed)
	}
	for i, e := range im.entries {
		text := e.YAML()
		if i == 0 {
			b.WriteString("openvpn:\n" + text)
			im.out.Files, im.out.Missing = e.Files()
			continue
		}
		fmt.Fprintf(&b, "\n# Another tunnel of the router, for the gateway at its far end (--interface %s gives its file):\n", e.Interface())
		for line := range strings.Lines(text) {
			b.WriteString("# " + line)
		}
	}
	if len(im.entries) > 0 {
		im.out.Config = []byte(b.String())
	}
}
