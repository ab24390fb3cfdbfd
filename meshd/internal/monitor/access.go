package monitor

import (
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// securityPolicy allows the page's own files only. Trusted Types make the browser refuse to parse any string as HTML.
const securityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// addressOwner is the part of core.Mesh that identifies clients.
type addressOwner interface {
	WhoIs(netip.Addr) (core.Caller, error)
}

// access refuses requests from other organisations and with a foreign Host header, and passes the others on.
type access struct {
	addr netip.AddrPort // the address of the listener
	mesh addressOwner
	next http.Handler
}

func (a access) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", securityPolicy)
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	switch {
	case !a.allowsClient(r.RemoteAddr):
		http.Error(w, "only gateways and LANs of this gateway's organisation may connect", http.StatusForbidden)
	case !a.allowsHost(r.Host):
		http.Error(w, fmt.Sprintf("the Host header names another server; use http://%v/", a.addr), http.StatusMisdirectedRequest)
	default:
		a.next.ServeHTTP(w, r)
	}
}

// allowsClient reports whether a client is on this host or belongs to this gateway's organisation. Other members must not
// see warnings, events and attached routers, which their own meshd would not show them.
// The source address identifies a member, because WireGuard accepts from a peer only that peer's addresses.
func (a access) allowsClient(remote string) bool {
	client, err := netip.ParseAddrPort(remote)
	onThisHost := a.addr.Addr().IsLoopback() || client.Addr() == a.addr.Addr() || client.Addr().IsLoopback()
	if onThisHost {
		return err == nil
	}
	caller, err := a.mesh.WhoIs(client.Addr())
	self, selfErr := a.mesh.WhoIs(a.addr.Addr())
	return err == nil && selfErr == nil && caller.Organisation == self.Organisation
}

// allowsHost reports whether a Host header names the listener's address or loopback. That prevents DNS rebinding, in which
// a web site reads the page through a name of its own that resolves to the listener. Loopback names and any port are
// allowed, for ssh -L.
func (a access) allowsHost(header string) bool {
	host := (&url.URL{Host: header}).Hostname()
	if strings.EqualFold(host, "localhost") {
		return true
	}
	addr, err := netip.ParseAddr(host)
	return err == nil && (addr.IsLoopback() || addr == a.addr.Addr())
}
