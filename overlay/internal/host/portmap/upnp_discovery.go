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
	// upnpBody and upnpHeader bound each answer. The description that miniupnpd 2.3.1 gives has 3 kB.
	upnpBody   = 128 << 10
	upnpHeader = 16 << 10
	// upnpServices is how many WAN services of a router are tried.
	upnpServices = 8
	// upnpDevice is what is searched for. Devices of version 2 answer to it too.
	upnpDevice = "urn:schemas-upnp-org:device:InternetGatewayDevice:1"
	// dslForumDevice is its name in the DSL Forum's TR-064.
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

var errElsewhere = errors.New("it points to another host") // than its own

// discover returns the first service of the gateway that has a public address, or else the first that has any: routers
// list their uplinks for telephony and television too.
func (u *upnp) discover(ctx context.Context, at Route) (best *wan, address netip.Addr, err error) {
	location, err := u.find(ctx, at)
	if err != nil {
		return nil, address, err
	}
	client := u.client(at, location)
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
		service := &wan{client: s.NewSOAPClient(), namespace: s.ServiceType}
		service.client.HTTPClient = *client
		switch external, err := service.externalAddress(ctx); {
		case err != nil:
			failed = err
		case !inner(external):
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

// find returns where the gateway describes itself. It is asked alone, not the whole LAN by multicast (UPnP Device
// Architecture 1.1, section 1.3.2).
//
// A router with a floating address (VRRP, CARP) replies from its permanent one. If the gateway's address stays silent,
// such a reply is used for the port and path to request there.
func (u *upnp) find(ctx context.Context, at Route) (*url.URL, error) {
	search := func(device string) []byte {
		return fmt.Appendf(nil, "M-SEARCH * HTTP/1.1\r\nHOST: %v:%d\r\nMAN: \"ssdp:discover\"\r\nMX: 1\r\nST: %s\r\n\r\n", at.Gateway, ssdpPort, device)
	}
	var location, floating *url.URL
	err := u.ask(ctx, at, query{
		port: ssdpPort, questions: [][]byte{search(upnpDevice), search(upnpDevice), search(dslForumDevice)},
		take: func(b []byte) bool {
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

// parseLocation returns what an answer to a search names, nil if it is none.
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

// leadsTo reports whether a URL is one of a host, by its address.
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
	// Some say Latin-1, and write ASCII.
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

// client speaks HTTP with the gateway alone, whatever the URLs of its answers say. The address in location is taken
// for another one of the gateway.
func (u *upnp) client(at Route, location *url.URL) *http.Client {
	alias, _ := netip.ParseAddr(location.Hostname()) // a name is no alias
	return &http.Client{
		Transport: &only{gateway: at.Gateway, alias: alias, count: u.count, next: &http.Transport{
			DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
				return u.network.Dial(ctx, "tcp4", address)
			},
			DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: upnpHeader,
		}},
		CheckRedirect: func(*http.Request, []*http.Request) error { return errors.New("it redirects to another URL") },
		Timeout:       upnpTimeout,
	}
}

// only lets requests to one address pass, and the beginning of what it answers. Requests for alias go there too.
type only struct {
	gateway, alias netip.Addr
	count          func(reason string)
	next           http.RoundTripper
}

func (o *only) RoundTrip(r *http.Request) (*http.Response, error) {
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
