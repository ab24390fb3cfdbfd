package vyos

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/checkscript"
)

// CheckScript returns a POSIX shell script for the router, which tests the tunnels and moves the routes to the first
// tunnel that works. The script runs on any Linux with ip and ping, so Version does not matter. The error is an inputerr.List.
func (r *Router) CheckScript() (string, error) {
	found := r.conflicts()
	if len(r.Tunnels) < 2 {
		found = append(found, refusal("", "the check script needs two tunnels, but only one is given", "name a second attachment"))
	}
	through, leftOut := r.splitPrefixes()
	if len(through) == 0 && len(leftOut) > 0 {
		found = append(found, refusal("", fmt.Sprintf("no prefix of the mesh fits the addresses of both tunnels (%s)", joinPrefixes(leftOut)),
			"\"local6:\" and \"peer6:\" for IPv6 prefixes, \"local:\" and \"peer:\" for IPv4"))
	}
	if len(found) > 0 {
		return "", found
	}
	var tunnels []checkscript.Tunnel
	for _, t := range r.Tunnels {
		far := t.Tunnel.Local // the script pings the gateway's address in the tunnel
		if !far.IsValid() {
			far = t.Tunnel.Local6
		}
		tunnels = append(tunnels, checkscript.Tunnel{Interface: t.Interface, PeerAddress: far})
	}
	return checkscript.Text("meshd vyos --check-script for "+r.names(), tunnels, through), nil
}

func joinPrefixes(list []netip.Prefix) string {
	words := make([]string, len(list))
	for i, p := range list {
		words[i] = p.String()
	}
	return strings.Join(words, " ")
}
