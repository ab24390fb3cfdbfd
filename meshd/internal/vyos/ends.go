package vyos

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/planetmesh/planetmesh/meshd/internal/imported"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
)

// End is the router's own end of a tunnel, as the options with which the router runs OpenVPN.
type End struct {
	Interface string
	Version   serverconf.Version
	// Options have the line numbers of the router's configuration. They contain the keys of the section pki.
	Options []serverconf.Option
}

// File returns the OpenVPN file of the end.
func (e End) File() (text []byte) {
	for _, o := range e.Options {
		text = fmt.Appendln(text, o)
	}
	return text
}

// networks returns the addresses of both ends within the tunnel, by which next hops, neighbours and OSPF networks name it.
func (e End) networks() (list []netip.Prefix) {
	for _, o := range e.Options {
		if o.Name != "ifconfig" && o.Name != "ifconfig-ipv6" {
			continue
		}
		for _, word := range o.Args {
			if subnet, err := netip.ParsePrefix(word); err == nil {
				list = append(list, subnet.Masked())
			} else if addr, err := netip.ParseAddr(word); err == nil {
				list = append(list, netip.PrefixFrom(addr, addr.BitLen()))
			}
		}
	}
	return list
}

// ErrRefusedEnds says that meshd cannot replace an interface of a router. The warnings say why.
var ErrRefusedEnds = errors.New("an OpenVPN interface of the router is not imported")

// runDir is where VyOS 1.3 and later write the files of OpenVPN, and where OpenVPN runs.
const runDir = "/run/openvpn"

// IsRouter reports whether a text is the configuration of a router, and not an OpenVPN file.
func IsRouter(text string) bool {
	r := newReader(text)
	r.read()
	return r.commands > 0
}

// ImportEnds returns the ends of a router's site-to-site tunnels, which meshd is to replace. It uses only o.Version and
// o.Interface. The error is ErrNoTunnels or ErrRefusedEnds. The result has only messages, and has them even after an error.
func ImportEnds(text string, o ImportOptions) (ends []End, messages *imported.Result, _ error) {
	im := &importer{out: new(Imported), options: o, reader: newReader(text), replaces: true}
	im.read()
	im.detectVersion()
	refused := false
	for _, e := range im.translateAll() {
		if e.isTunnel && !e.Refused {
			end := e.end()
			ends = append(ends, end)
			im.listReferences(e.Interface, end.networks(), func(string) string { return "the host of meshd needs these settings" })
		}
		refused = refused || e.Refused
	}
	im.sortMessages()
	switch {
	case refused:
		return nil, &im.out.Result, ErrRefusedEnds
	case len(ends) == 0:
		return nil, &im.out.Result, ErrNoTunnels
	}
	return ends, &im.out.Result, nil
}

// end puts the options that VyOS always sets before those of the settings. It refuses an option that a file cannot hold.
func (e *entry) end() End {
	options := []serverconf.Option{
		{Name: "cd", Args: []string{runDir}},
		{Name: "dev", Args: []string{e.Interface}},
		{Name: "dev-type", Args: []string{"tun"}},
		{Name: "ping", Args: []string{strconv.Itoa(defaultInterval)}},
		{Name: "ping-restart", Args: []string{strconv.Itoa(defaultRestart)}},
	}
	for _, o := range e.options {
		if strings.ContainsFunc(o.Name+strings.Join(o.Args, ""), unicode.IsControl) {
			e.Refuse(o.Line, pasteAgain, "%s has a control character", imported.Quote(o.Source))
		}
	}
	// VyOS 1.5 has OpenVPN 2.6 or 2.7. A peer of either version works with the defaults of 2.6.
	version := min(e.im.out.Version.openVPN(), serverconf.V26)
	return End{Interface: e.Interface, Version: version, Options: slices.Concat(options, e.options)}
}

// serverFix says how meshd can replace an interface in mode server. The defaults of a server differ between the releases
// of VyOS and decide the addresses of its clients, so the import leaves it to the router to write the file.
func (e *entry) serverFix() string {
	if e.im.out.Version == V12 {
		return "this router writes no OpenVPN file, so " + serverconf.RunBeside
	}
	fix := fmt.Sprintf("give meshd openvpn --import a copy of %s/%s.conf, with the files that it names", runDir, e.Interface)
	if line := e.node.lineOf("openvpn-option"); line > 0 {
		fix += fmt.Sprintf("; first append each openvpn-option from line %d on, which the router passes on the command line", line)
	}
	return fix
}
