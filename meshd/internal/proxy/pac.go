package proxy

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// pacPath is where the proxy serves its proxy auto-configuration (PAC) file.
const pacPath = "/proxy.pac"

// pacScript keeps to ECMAScript 3, for Windows. It passes only addresses to isInNet, which would look up a name in DNS.
// isInNetEx is an extension (Microsoft Learn, "IPv6-Aware Proxy Helper API Definitions").
const pacScript = `function FindProxyForURL(url, host) {
	var mesh = %s, i;
	host = host.toLowerCase().replace(/^\[|[\].]$/g, "");
	for (i = 0; i < mesh.domains.length; i++)
		if (dnsDomainIs("." + host, "." + mesh.domains[i])) return mesh.proxy;
	for (i = 0; i < mesh.names.length; i++)
		if (host == mesh.names[i]) return mesh.proxy;
	if (/^\d+\.\d+\.\d+\.\d+$/.test(host))
		for (i = 0; i < mesh.ipv4.length; i++)
			if (isInNet(host, mesh.ipv4[i][0], mesh.ipv4[i][1])) return mesh.proxy;
	if (host.indexOf(":") >= 0 && typeof isInNetEx != "undefined")
		for (i = 0; i < mesh.ipv6.length; i++)
			if (isInNetEx(host, mesh.ipv6[i])) return mesh.proxy;
	return mesh.exit ? mesh.proxy : "DIRECT";
}
`

// pacTable is the variable mesh of pacScript.
type pacTable struct {
	Proxy   string         `json:"proxy"`
	Domains []string       `json:"domains"`
	Names   []string       `json:"names"`
	IPv4    [][2]string    `json:"ipv4"` // address and netmask
	IPv6    []netip.Prefix `json:"ipv6"`
	Exit    bool           `json:"exit,omitempty"` // the proxy has an exit node
}

// servePAC serves a file that sends a browser's requests for the mesh to the proxy. Other requests go directly to their
// servers, unless the gateway has an exit node: then they go to the proxy too.
//
// The file reveals the names and prefixes of the mesh, so web pages must not read it. The content type keeps a page from
// loading the file as a script. The Host header must be an address or localhost, which prevents DNS rebinding.
// Browsers fetch the file without a password. So if the proxy requires a password, the file names only MESH.internal.
func (s *Set) servePAC(w http.ResponseWriter, r *http.Request) {
	at, err := netip.ParseAddrPort(strings.Replace(r.Host, "localhost:", "127.0.0.1:", 1))
	if err != nil {
		http.Error(w, "meshd: request this file by address and port, such as http://127.0.0.1:1080"+pacPath, http.StatusForbidden)
		return
	}
	d := s.destinations()
	table := pacTable{
		Proxy:   "PROXY " + at.String(),
		Domains: d.Domains[:1], // MESH.internal
		Exit:    d.Default,
		// The script needs empty arrays, and nil would be encoded as null.
		Names: []string{}, IPv4: [][2]string{}, IPv6: []netip.Prefix{},
	}
	if !s.auth.Required() {
		table.add(d)
	}
	text, _ := json.Marshal(table) // strings and prefixes always encode
	w.Header().Set("Content-Type", "application/x-ns-proxy-autoconfig")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-cache")
	fmt.Fprintf(w, pacScript, text)
}

// add puts all destinations of the mesh into t. It leaves out localhost and the names with a dot. With such a name,
// a member could attract the requests for a host of the internet.
func (t *pacTable) add(d core.Destinations) {
	t.Domains = d.Domains
	isUnsafe := func(name string) bool { return name == "localhost" || strings.Contains(name, ".") }
	t.Names = slices.DeleteFunc(append(t.Names, d.Names...), isUnsafe)
	for _, p := range d.Prefixes {
		if p.Addr().Is4() {
			t.IPv4 = append(t.IPv4, [2]string{p.Addr().String(), net.IP(net.CIDRMask(p.Bits(), 32)).String()})
		} else {
			t.IPv6 = append(t.IPv6, p)
		}
	}
}
