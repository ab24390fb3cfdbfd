// Package checkscript prints the failover script for a Linux router that has tunnels to several gateways. The script
// pings through each tunnel, and moves the routes to the first tunnel that works.
package checkscript

import (
	_ "embed"
	"net/netip"
	"strings"
)

//go:embed check.sh.tmpl
var checkText string

// Tunnel is a tunnel of any kind, as the script sees it.
type Tunnel struct {
	Interface   string
	PeerAddress netip.Addr // the address at the far end, which answers pings if the tunnel works
}

// Text returns the POSIX shell script that routes prefixes through one of the tunnels, which are in the order of
// preference. The argument by is the name of the command that prints the script.
func Text(by string, tunnels []Tunnel, prefixes []netip.Prefix) string {
	var ends, routes []string
	for _, t := range tunnels {
		ends = append(ends, t.Interface+","+t.PeerAddress.String())
	}
	for _, p := range prefixes {
		routes = append(routes, p.String())
	}
	fields := strings.NewReplacer("{{.By}}", by, "{{.Tunnels}}", strings.Join(ends, " "), "{{.Prefixes}}", strings.Join(routes, " "))
	return fields.Replace(checkText)
}
