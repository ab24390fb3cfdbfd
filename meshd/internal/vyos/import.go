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

// ImportOptions are the inputs of an import besides the router's configuration.
type ImportOptions struct {
	Version   Version // 0 means to detect the version from the commands
	Interface string  // the vtunN to import; empty means all, with the first tunnel in force
	// Router is the address or name at which the gateway reaches the router. If it is empty, the address comes from the
	// configuration, or the gateway learns it from the router's packets.
	Router   string
	Prefixes []netip.Prefix // the networks behind the router; empty means to guess them from the router's interfaces
	Now      time.Time      // the time for the expiry check of certificates; zero skips the check
	File     string         // the name of the input file; it names the tunnel of an OpenVPN file, which has no interface name
}

// Imported is the result of Import: a router's site-to-site tunnels as attachments. Only the first tunnel in Config is in
// force. The router's other tunnels are comments, because each of them belongs to another gateway.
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

// Import converts the site-to-site tunnels of a router into attachments. text is the output of "show configuration
// commands", a configuration with braces such as config.boot, commands typed in configuration mode, or an OpenVPN file.
// The error is ErrNoCommands or ErrNoTunnels, and the result has the warnings even then. Only Files contains secrets.
func Import(text string, o ImportOptions) (*Imported, error) {
	im := &importer{out: new(Imported), options: o, reader: newReader(text)}
	im.read()
	switch {
	case im.commands > 0:
		im.detectVersion()
		im.findPrefixes()
		im.readTunnels()
	case tunnelconf.IsFile(im.lines):
		im.out.Version = o.Version
		im.prefixes = o.Prefixes
		im.readOpenVPNFile()
	default:
		im.reportFaults("")
		return im.out, ErrNoCommands
	}
	im.writeConfig()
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
	prefixes []netip.Prefix      // the networks behind the router
	guessed  string              // the interfaces from which prefixes were guessed; empty if the options gave the prefixes
	entries  []*tunnelconf.Entry // the tunnels that can be imported
}

// reportFaults warns, once each, of the lines that could not be read. It reports whether such a line may affect the
// interface iface.
func (im *importer) reportFaults(iface string) bool {
	concerned := false
	for i := range im.faults {
		f := &im.faults[i]
		if f.concerns(iface, im.guessed != "") {
			concerned = true
		}
		if !f.reported {
			f.reported = true
			im.out.Warn(f.line, f.fix, "%s", f.text)
		}
	}
	return concerned
}

// detectVersion sets the VyOS release of the result. It takes the release from the options, or else from the comment at
// the end of config.boot, or else infers it from the commands.
func (im *importer) detectVersion() {
	im.out.Version = im.options.Version
	if im.out.Version != 0 {
		return
	}
	if v, known := releaseOf(im.release); known {
		im.out.Version = v
		return
	}
	lowest, highest, line := im.versionRange()
	switch {
	case lowest > highest:
		im.out.Warn(line, "--vyos-version", "this line and others are of different vyos versions; assuming %v", lowest)
		im.out.Version = lowest
	case lowest == highest:
		im.out.Version = lowest
	case highest == V13:
		// Assume 1.3, because that is the release whose failure-count is misread: it is seconds, not a number of pings.
		im.out.Warn(0, "--vyos-version 1.2 or 1.3", "vyos 1.2 and 1.3 look the same here; assuming 1.3, whose failure-count is in seconds")
		im.out.Version = V13
	case lowest == V14:
		im.out.Version = V14
	default:
		im.out.Warn(0, "--vyos-version 1.2, 1.3, 1.4 or 1.5", "nothing here tells the version of vyos; assuming 1.4")
		im.out.Version = V14
	}
}

// versionRange returns the range of releases that have all commands of the configuration. lowest is above highest if the
// commands contradict each other. line is the line of the last checked command that only some releases have.
func (im *importer) versionRange() (lowest, highest Version, line int) {
	lowest, highest = V12, V15
	found := func(n *node, low, high Version) { // only the releases from low to high have the setting n
		if n != nil {
			lowest = max(lowest, low)
			highest = min(highest, high)
			line = n.line
		}
	}
	all := im.root.get("interfaces", "openvpn")
	for _, name := range all.values() {
		t := all.get(name)
		for _, word := range t.get("encryption").values() {
			if _, isCipher := cipherNamed(word); isCipher || word == "des" || word == "bf256" {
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
	return lowest, highest, line
}

// releaseOf returns the release line of the version in the last line of a config.boot, and reports whether it is known.
// Examples are 1.2.6, 1.4-rolling-202306080317 and 2025.09.10-0018-rolling. A version of EdgeOS, such as v2.0.9, counts
// as 1.2: both systems come from Vyatta, and set up OpenVPN alike.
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

// findPrefixes sets the networks behind the router. Unless the options name them, it guesses them: they are the private
// networks of the router's interfaces, except for tunnels, virtual interfaces and uplinks.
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
				if im.isUplink(found) {
					continue
				}
				if im.addPrefix(found) {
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

// isUplink reports whether p is an uplink network: p contains the router's default gateway, or the outer address of one of
// its tunnels.
func (im *importer) isUplink(p netip.Prefix) bool {
	var uplinkAddrs []string
	for _, route := range []*node{
		im.root.get("protocols", "static", "route", "0.0.0.0/0", "next-hop"),
		im.root.get("protocols", "static", "route6", "::/0", "next-hop"),
		im.root.get("system", "gateway-address"), // VyOS 1.2
	} {
		uplinkAddrs = append(uplinkAddrs, route.values()...)
	}
	all := im.root.get("interfaces", "openvpn")
	for _, name := range all.values() {
		uplinkAddrs = append(uplinkAddrs, all.get(name, "local-host").values()...)
	}
	return slices.ContainsFunc(uplinkAddrs, func(word string) bool {
		addr, err := netip.ParseAddr(word)
		return err == nil && p.Contains(addr)
	})
}

// addPrefix adds p to the prefixes unless p overlaps one of them. It reports whether p was added.
func (im *importer) addPrefix(p netip.Prefix) bool {
	for _, other := range im.prefixes {
		if other.Overlaps(p) {
			return false
		}
	}
	im.prefixes = append(im.prefixes, p)
	return true
}

// lans returns the private networks of an interface and its VLANs, without host prefixes.
func lans(n *node) []netip.Prefix {
	var out []netip.Prefix
	for _, word := range n.get("address").values() {
		p, err := netip.ParsePrefix(word)
		isNetwork := err == nil && p.Bits() != p.Addr().BitLen()
		if isNetwork && p.Addr().IsPrivate() && !p.Addr().Is4In6() {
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

// readTunnels reads each OpenVPN interface, or only the interface that the options name, and keeps the importable tunnels.
func (im *importer) readTunnels() {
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
		hasUnreadLine := im.reportFaults(name)
		if !e.readNode() {
			continue
		}
		if hasUnreadLine {
			e.Refuse(0, "fix the lines that are reported here", "a line that could not be read may be about this tunnel")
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
	im.warnOfSharedKeysAndPorts(all)
}

// warnOfSharedKeysAndPorts warns of tunnels that have the same static key, or the same protocol and local port.
func (im *importer) warnOfSharedKeysAndPorts(all *node) {
	keys, ports := make(map[string]string), make(map[string]string) // the values are interface names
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

// writeConfig sets the text of meshd.yaml, and the files of the first tunnel. The other tunnels become comments.
func (im *importer) writeConfig() {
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
