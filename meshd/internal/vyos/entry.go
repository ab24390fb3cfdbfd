package vyos

import (
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/imported"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/meshd/internal/tunnelconf"
)

// The default keepalive of VyOS in seconds: a ping every 10 s, and a restart after 60 s. VyOS 1.2 counts that as six pings.
const (
	defaultInterval = 10
	defaultRestart  = 60
)

// suggestedFailureCount returns a failure-count in seconds that suits a ping interval, for a message.
func suggestedFailureCount(interval int) string { return strconv.Itoa(max(defaultRestart, 3*interval)) }

// entry translates the settings of one site-to-site interface into options of OpenVPN, and applies them to the Entry.
type entry struct {
	*tunnelconf.Entry
	im   *importer
	node *node // "interfaces openvpn vtunN"
}

// router describes the router to package tunnelconf.
func (im *importer) router() tunnelconf.Router {
	r := tunnelconf.Router{Address: im.options.Router, Prefixes: im.prefixes, Now: im.options.Now, CopyFix: pasteAgain}
	if version := im.out.Version; version != 0 {
		r.OpenVPN = serverconf.V24 + serverconf.Version(version-V12) // VyOS 1.2 to 1.5 map to OpenVPN 2.4 to 2.7
		r.System = "vyos " + version.String()
	}
	return r
}

// newEntry begins the tunnel of an interface, with the defaults of VyOS.
func (im *importer) newEntry(iface string, n *node) *entry {
	r := im.router()
	r.Ping = defaultInterval
	r.PingRestart = defaultRestart
	r.PersistSetting = "persistent-tunnel"
	r.PersistFix = "set interfaces openvpn " + iface + " persistent-tunnel"
	return &entry{Entry: tunnelconf.NewEntry(r, iface, n.line, &im.out.Result), im: im, node: n}
}

// readNode translates the settings of the interface, and reports whether the tunnel can be imported.
// It skips, with a warning, an interface that is disabled, or that is a client or a server.
func (e *entry) readNode() bool {
	mode, line := e.node.value("mode")
	file, fileLine := e.node.value("config-file") // of EdgeOS
	switch {
	case !isInterface(e.Interface()):
		e.Warn(0, "", "is not an interface name; skipped")
		return false
	case file != "":
		e.Refuse(fileLine, "a copy of that file: meshd vyos --import FILE --prefix CIDR",
			"the settings are in %s on the router", imported.Quote(file))
		return false
	case mode == "client" || mode == "server":
		e.Warn(line, "meshd openvpn --import reads a server", "mode %q is not site-to-site; skipped", mode)
		return false
	case e.node.get("disable") != nil:
		e.Warn(e.node.lineOf("disable"), "", "is disabled; skipped")
		return false
	case mode == "":
		e.Refuse(0, "set interfaces openvpn "+e.Interface()+" mode site-to-site, if lines are missing here", "has no mode")
		return false
	case mode != "site-to-site":
		e.Refuse(line, "site-to-site", "mode %s is unknown", imported.Quote(mode))
		return false
	}
	e.readName()
	e.applySettings()
	return e.Finish()
}

// readName takes the name of the attachment from the interface's description, if Commands wrote that description.
func (e *entry) readName() {
	text, _ := e.node.value("description")
	name, ours := strings.CutPrefix(strings.Join(strings.Fields(text), " "), descriptionPrefix)
	if ours && tunnelconf.IsName(name) {
		e.Name = name
	}
}

// readOpenVPNFile reads the tunnel of an OpenVPN file, which the import accepts in place of a router's configuration.
func (im *importer) readOpenVPNFile() {
	name := tunnelconf.NameOfFile(im.options.File)
	options, faults := tunnelconf.ParseFile(im.lines)
	for _, f := range faults {
		im.fault(f.Line, nil, f.Fix, "%s", f.Problem)
	}
	e := tunnelconf.NewEntry(im.router(), name, 0, &im.out.Result)
	for _, o := range options {
		e.Apply(o)
	}
	hasUnreadLine := im.reportFaults(name)
	if e.Finish() && !hasUnreadLine {
		im.entries = append(im.entries, e)
		im.out.Tunnels = append(im.out.Tunnels, name)
	}
}
