package vyos

import (
	_ "embed"
	"fmt"
	"net/netip"
	"strings"
)

//go:embed check.sh.tmpl
var checkText string

// CheckScript is a POSIX shell script for the router that tests the tunnels
// and moves the routes to the first one that works. It runs on any Linux with
// ip and ping, so that Version does not matter. The error is an inputerr.List.
func (r *Router) CheckScript() (string, error) {
	found := r.choice()
	if len(r.Tunnels) < 2 {
		found = append(found, refusal("", "the check script needs two tunnels, but only one is given", "name a second attachment"))
	}
	through, not := r.routed()
	if len(through) == 0 && len(not) > 0 {
		found = append(found, refusal("", fmt.Sprintf("no prefix of the mesh fits the addresses of both tunnels (%s)", joinPrefixes(not)), "\"local6:\" and \"peer6:\" for IPv6 prefixes, \"local:\" and \"peer:\" for IPv4"))
	}
	if len(found) > 0 {
		return "", found
	}
	var tunnels []CheckedTunnel
	for _, t := range r.Tunnels {
		far := t.Tunnel.Local
		if !far.IsValid() {
			far = t.Tunnel.Local6
		}
		tunnels = append(tunnels, CheckedTunnel{t.Interface, far})
	}
	return CheckScript("meshd vyos --check-script for "+r.names(), tunnels, through), nil
}

// CheckedTunnel is a tunnel as the failover script sees it.
type CheckedTunnel struct {
	Interface string
	Far       netip.Addr // answers pings if the tunnel works
}

// CheckScript is the script for tunnels of any kind, the preferred one first. by says
// what printed it.
func CheckScript(by string, tunnels []CheckedTunnel, prefixes []netip.Prefix) string {
	words := make([]string, len(tunnels))
	for i, t := range tunnels {
		words[i] = t.Interface + "," + t.Far.String()
	}
	return strings.NewReplacer("{{.By}}", by, "{{.Tunnels}}", strings.Join(words, " "), "{{.Prefixes}}", joinPrefixes(prefixes)).Replace(checkText)
}

func joinPrefixes(list []netip.Prefix) string {
	words := make([]string, len(list))
	for i, p := range list {
		words[i] = p.String()
	}
	return strings.Join(words, " ")
}
