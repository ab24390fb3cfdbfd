package portmap

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"

	"github.com/huin/goupnp"
)

const (
	ssdpPort = 1900
	// upnpBody and upnpHeader bound each HTTP response, in bytes. The device description of miniupnpd 2.3.1 has 3 kB.
	upnpBody   = 128 << 10
	upnpHeader = 16 << 10
	// upnpServices is how many WAN services of a router are tried.
	upnpServices = 8
	// upnpDevice is the search target of SSDP. Devices of version 2 answer to it too.
	upnpDevice = "urn:schemas-upnp-org:device:InternetGatewayDevice:1"
	// dslForumDevice is the name of the same device in the DSL Forum's TR-064.
	dslForumDevice = "urn:dslforum-org:device:InternetGatewayDevice:1"
)

// wanTypes are the services that map ports, in the order of preference.
var wanTypes = [...]string{
	"urn:schemas-upnp-org:service:WANIPConnection:2",
	"urn:schemas-upnp-org:service:WANIPConnection:1",
	"urn:schemas-upnp-org:service:WANPPPConnection:1",
	"urn:dslforum-org:service:WANIPConnection:1",
	"urn:dslforum-org:service:WANPPPConnection:1",
}

// errElsewhere means that the router has named a URL on another host than itself.
var errElsewhere = errors.New("it points to another host")

// discover returns a WAN service of the gateway, and its external address. A WAN service manages the port mappings of
// one uplink. An SSDP search yields the URL of the device description, and that XML document lists the services.
//
// discover prefers the first service with a public address to the first service with any address, because routers also
// list their uplinks for telephony and television.
func (u *upnp) discover(ctx context.Context, at Route) (best *wanService, address netip.Addr, err error) {
	location, err := u.findDescription(ctx, at)
	if err != nil {
		return nil, address, err
	}
	client := u.httpClient(at, location)
	root, err := describe(ctx, client, location)
	if err != nil {
		return nil, address, err
	}
	var services []*goupnp.Service
	for _, kind := range wanTypes {
		services = append(services, root.Device.FindService(kind)...)
	}
	failed := errors.New("it forwards no ports")
	for _, s := range services[:min(len(services), upnpServices)] {
		service := &wanService{client: s.NewSOAPClient(), namespace: s.ServiceType}
		service.client.HTTPClient = *client
		switch external, err := service.externalAddress(ctx); {
		case err != nil:
			failed = err
		case !isNonPublic(external):
			return service, external, nil
		case best == nil:
			best, address = service, external
		}
	}
	if best == nil {
		return nil, address, failed
	}
	return best, address, nil
}

// findDescription returns the URL of the gateway's device description. It sends the SSDP search by unicast to the gateway,
// not by multicast to the whole LAN (UPnP Device Architecture 1.1, section 1.3.2).
//
// A router with a floating address (VRRP, CARP) replies from its permanent address. If no reply comes from the gateway's
// address, the function returns the URL of such a reply. httpClient then uses only the port and the path of that URL.
func (u *upnp) findDescription(ctx context.Context, at Route) (*url.URL, error) {
	search := func(device string) []byte {
		return fmt.Appendf(nil, "M-SEARCH * HTTP/1.1\r\nHOST: %v:%d\r\nMAN: \"ssdp:discover\"\r\nMX: 1\r\nST: %s\r\n\r\n", at.Gateway, ssdpPort, device)
	}
	var location *url.URL // from the gateway's address
	var floating *url.URL // from the first other host that names itself
	err := u.ask(ctx, at, query{
		// The first two tries search for the UPnP name of the device, and the third try for its TR-064 name.
		port: ssdpPort, requests: [][]byte{search(upnpDevice), search(upnpDevice), search(dslForumDevice)},
		accept: func(b []byte) bool {
			location = parseLocation(b)
			return location != nil
		},
		foreign: func(from netip.Addr, b []byte) {
			if named := parseLocation(b); floating == nil && named != nil && leadsTo(named, from) {
				floating = named
			}
		},
	})
	if errors.Is(err, errSilent) && floating != nil {
		return floating, nil
	}
	return location, err
}

// parseLocation returns the Location URL of an SSDP response, or nil if b is not a valid response.
func parseLocation(b []byte) *url.URL {
	r, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(b)), nil)
	if err != nil || r.StatusCode != http.StatusOK {
		return nil
	}
	location, err := url.Parse(r.Header.Get("Location"))
	if err != nil || location.Host == "" {
		return nil
	}
	return location
}

// leadsTo reports whether a URL is plain HTTP to the literal address host, without user information.
func leadsTo(to *url.URL, host netip.Addr) bool {
	addr, err := netip.ParseAddr(to.Hostname())
	return err == nil && addr == host && to.Scheme == "http" && to.User == nil
}

// describe fetches the description of a device.
func describe(ctx context.Context, client *http.Client, location *url.URL) (*goupnp.RootDevice, error) {
	question, err := http.NewRequestWithContext(ctx, http.MethodGet, location.String(), nil)
	if err != nil {
		return nil, err
	}
	answer, err := client.Do(question)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("description: %s", answer.Status)
	}
	root := new(goupnp.RootDevice)
	d := xml.NewDecoder(answer.Body)
	d.DefaultSpace = goupnp.DeviceXMLNamespace
	// Some routers declare Latin-1 but write ASCII, so no conversion is needed.
	d.CharsetReader = func(_ string, in io.Reader) (io.Reader, error) { return in, nil }
	if err := d.Decode(root); err != nil {
		return nil, fmt.Errorf("description: %w", err)
	}
	base := location
	if root.URLBaseStr != "" {
		if base, err = url.Parse(root.URLBaseStr); err != nil {
			return nil, fmt.Errorf("description: %w", err)
		}
	}
	root.SetURLBase(base)
	return root, nil
}

// httpClient returns a client that connects only to the gateway, whatever URLs the responses name. It treats the
// address in location as another address of the gateway.
func (u *upnp) httpClient(at Route, location *url.URL) *http.Client {
	alias, _ := netip.ParseAddr(location.Hostname()) // a host name yields the zero address, which matches no URL
	return &http.Client{
		Transport: &gatewayTransport{gateway: at.Gateway, alias: alias, count: u.count, next: &http.Transport{
			DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
				return u.network.Dial(ctx, "tcp4", address)
			},
			DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: upnpHeader,
		}},
		CheckRedirect: func(*http.Request, []*http.Request) error { return errors.New("it redirects to another URL") },
		Timeout:       upnpTimeout,
	}
}

// gatewayTransport is an HTTP transport that refuses requests to any host but the gateway. It sends the requests for
// alias to the gateway too. It cuts each response body off after upnpBody bytes.
type gatewayTransport struct {
	gateway, alias netip.Addr
	count          func(reason string)
	next           http.RoundTripper
}

func (o *gatewayTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if !leadsTo(r.URL, o.gateway) {
		o.count("portmap.elsewhere")
		if !leadsTo(r.URL, o.alias) {
			return nil, errElsewhere
		}
		r = r.Clone(r.Context())
		r.Host, r.URL.Host = "", net.JoinHostPort(o.gateway.String(), cmp.Or(r.URL.Port(), "80"))
	}
	answer, err := o.next.RoundTrip(r)
	if err == nil {
		answer.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(answer.Body, upnpBody), answer.Body}
	}
	return answer, err
}
