package vyos

import (
	"cmp"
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
	Interface string  // the vtunN to import; empty means all, of which only the first is not commented out
	// Router is the address or name at which the gateway reaches the router. If it is empty, the address comes from the
	// configuration, or the gateway learns it from the router's packets.
	Router   string
	Prefixes []netip.Prefix // the networks behind the router; empty means to guess them from the router's interfaces
	Now      time.Time      // the time for the expiry check of certificates; zero skips the check
	File     string         // the name of the input file; it names the tunnel of an OpenVPN file, which has no interface name
}

// Imported is the result of Import: a router's site-to-site tunnels as attachments. Config has only the first tunnel as
// an entry. The router's other tunnels are commented out, because each of them leads to another gateway.
type Imported struct {
	imported.Result
	Version Version
	// Tunnels are the interfaces that were understood, in their order.
	Tunnels []string
}

// ErrNoTunnels says that a configuration has no site-to-site tunnel that could
// be imported. The warnings say why.
var ErrNoTunnels = errors.New("no site-to-site tunnel can be imported")

// ErrNoCommands says that a text is no configuration of a router.
var ErrNoCommands = errors.New("not a router configuration")

// Import converts the site-to-site tunnels of a router into attachments. text is the output of "show configuration
// commands", a configuration with braces such as config.boot, commands typed in configuration mode, or an OpenVPN file.
// The error is ErrNoCommands or ErrNoTunnels, and the result has the warnings even then. Only Files contains secrets.
func Import(text string, o ImportOptions) (*Imported, error) {
	im := &importer{out: new(Imported), options: o, reader: newReader(text)}
	im.read()
	switch {
	case im.commands > 0: // the text has settings of VyOS
		im.detectVersion()
		im.findPrefixes()
		im.readTunnels()
	case tunnelconf.IsFile(im.lines):
		im.out.Version = o.Version
		im.prefixes = o.Prefixes
		im.readOpenVPNFile()
	default:
		im.reportFaults("") // only for the warnings
		return im.out, ErrNoCommands
	}
	im.writeConfig()
	im.sortMessages()
	if len(im.out.Tunnels) == 0 {
		return im.out, ErrNoTunnels
	}
	return im.out, nil
}

// importer is the state of one import.
type importer struct {
	*reader
	options  ImportOptions
	replaces bool // meshd takes the place of the router's end, and does not become its peer
	out      *Imported
	prefixes []netip.Prefix      // the networks behind the router
	guessed  string              // the interfaces from which prefixes were guessed; empty if the options gave the prefixes
	entries  []*tunnelconf.Entry // the tunnels that can be imported
}

// reportFaults warns of each line that could not be read, unless an earlier call has warned of it. It reports whether such
// a line may affect the interface iface. The caller must then refuse the interface, because a setting may be missing.
// A caller that only wants the warnings passes "".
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

// readTunnels keeps the other end of each importable tunnel.
func (im *importer) readTunnels() {
	for _, e := range im.translateAll() {
		if !e.isTunnel {
			continue
		}
		if other := e.mirror(); other != nil {
			im.listReferences(e.Interface, other.Networks(), referenceFix)
			im.entries = append(im.entries, other)
			im.out.Tunnels = append(im.out.Tunnels, e.Interface)
		}
	}
	im.warnOfSharedKeysAndPorts(im.root.get("interfaces", "openvpn"))
}

// sortMessages puts the messages in the order of their lines.
func (im *importer) sortMessages() {
	slices.SortStableFunc(im.out.Warnings, func(a, b inputerr.Error) int { return a.Line - b.Line })
	slices.SortStableFunc(im.out.Passed, func(a, b imported.Passed) int { return a.Line - b.Line })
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
		protocol = cmp.Or(protocol, "udp") // the default of VyOS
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
		fmt.Fprintf(&b, "\n# Another tunnel of the router, for the gateway at its far end (--interface %s gives its file):\n", e.Interface)
		for line := range strings.Lines(text) {
			b.WriteString("# " + line)
		}
	}
	if len(im.entries) > 0 {
		im.out.Config = []byte(b.String())
	}
}
