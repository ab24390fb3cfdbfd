package portmap

import (
	"bufio"
	"bytes"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"github.com/huin/goupnp"
	"github.com/huin/goupnp/dcps/internetgateway2"
	"github.com/huin/goupnp/soap"
)

const (
	ssdpPort = 1900
	// upnpTimeout bounds a mapping from search to grant: half a dozen requests, to slow CPUs.
	upnpTimeout = 10 * time.Second
	// upnpBody and upnpHeader bound each answer. The description that miniupnpd 2.3.1 gives has 3 kB.
	upnpBody   = 128 << 10
	upnpHeader = 16 << 10
	// upnpPorts is how many outer ports are tried: another gateway behind the same router may have the first.
	upnpPorts = 4
	// upnpServices is how many WAN services of a router are tried.
	upnpServices = 4
	// upnpName marks mappings in the router's list as ours.
	upnpName = "planetmesh"
	// upnpDevice is what is searched for. Devices of version 2 answer to it too.
	upnpDevice = "urn:schemas-upnp-org:device:InternetGatewayDevice:1"
)

// Error codes of AddPortMapping (WANIPConnection:1, section 2.4.16).
const (
	upnpConflict      = 718
	upnpOnlyPermanent = 725
)

var (
	errElsewhere = errors.New("it points to another host") // than its own
	errTaken     = errors.New("its ports are mapped to another host")
)

// wan is what all versions of the service have in common.
type wan interface {
	AddPortMappingCtx(ctx context.Context, remote string, external uint16, protocol string, internal uint16, client string, enabled bool, name string, seconds uint32) error
	DeletePortMappingCtx(ctx context.Context, remote string, external uint16, protocol string) error
	GetExternalIPAddressCtx(ctx context.Context) (string, error)
	GetSpecificPortMappingEntryCtx(ctx context.Context, remote string, external uint16, protocol string) (internal uint16, client string, enabled bool, name string, seconds uint32, err error)
}

// upnp speaks to an Internet Gateway Device.
type upnp struct {
	*asker
	port    uint16
	service wan    // that granted the mapping
	outer   uint16 // its port
	foreign bool   // another client made the mapping: it stays
}

func (u *upnp) method() Method { return UPnP }

func (u *upnp) acquire(ctx context.Context, at Route, port uint16) (lease, error) {
	got, err := u.forward(ctx, at, port)
	return got, brief(err)
}

// forward finds the device and has it forward a port, if possible this one.
func (u *upnp) forward(ctx context.Context, at Route, port uint16) (lease, error) {
	ctx, cancel := context.WithTimeout(ctx, upnpTimeout)
	defer cancel()
	location, err := u.find(ctx, at)
	if err != nil {
		return lease{}, err
	}
	service, address, err := u.open(ctx, at, location)
	if err != nil {
		return lease{}, err
	}
	for n := range upnpPorts {
		if n > 0 {
			port = 49152 + rand.N[uint16](16384) // dynamic ports (RFC 6335, section 6)
		}
		granted, err := u.add(ctx, service, at, port)
		if errors.Is(err, errTaken) {
			continue
		}
		if err != nil {
			return lease{}, err
		}
		u.service, u.outer = service, port
		return lease{netip.AddrPortFrom(address, port), granted}, nil
	}
	return lease{}, errTaken
}

// add maps one external port. A mapping that was configured by hand stays as it is; some routers would
// give a port to the last client that asks.
func (u *upnp) add(ctx context.Context, service wan, at Route, port uint16) (time.Duration, error) {
	internal, client, enabled, name, seconds, err := service.GetSpecificPortMappingEntryCtx(ctx, "", port, "UDP")
	leadsHere := err == nil && client == at.Local.String() && internal == u.port
	u.foreign = leadsHere && enabled && name != upnpName
	switch {
	case u.foreign:
		return time.Duration(seconds) * time.Second, nil
	case err == nil && (!leadsHere || name != upnpName):
		return 0, errTaken
	}
	ask := func(lifetime time.Duration) error {
		err := service.AddPortMappingCtx(ctx, "", port, "UDP", u.port, at.Local.String(), true, upnpName, uint32(lifetime/time.Second))
		if code(err) == upnpConflict {
			return errTaken
		}
		return err
	}
	if err = ask(lifetime); code(err) == upnpOnlyPermanent {
		return 0, ask(0)
	}
	return lifetime, err
}

func (u *upnp) release(ctx context.Context, _ Route) error {
	if u.foreign {
		return nil
	}
	return brief(u.service.DeletePortMappingCtx(ctx, "", u.outer, "UDP"))
}

// code returns the error code of a router's answer, 0 if err is none.
func code(err error) int {
	if fault, ok := errors.AsType[*soap.SOAPFaultError](err); ok {
		return fault.Detail.UPnPError.Errorcode
	}
	return 0
}

// brief leaves out of an error what the router wrote: the library has whole answers in there.
func brief(err error) error {
	const most = 150 // bytes, more than errors without an answer have
	switch {
	case code(err) != 0:
		return fmt.Errorf("error %d", code(err))
	case err != nil && len(err.Error()) > most:
		return errors.New("malformed response")
	}
	return err
}

// find returns where the gateway describes itself. It is asked alone, not the whole LAN by multicast (UPnP Device
// Architecture 1.1, section 1.3.2).
func (u *upnp) find(ctx context.Context, at Route) (location *url.URL, err error) {
	question := fmt.Sprintf("M-SEARCH * HTTP/1.1\r\nHOST: %v:%d\r\nMAN: \"ssdp:discover\"\r\nMX: 1\r\nST: %s\r\n\r\n",
		at.Gateway, ssdpPort, upnpDevice)
	elsewhere := false
	err = u.ask(ctx, at, ssdpPort, []byte(question), func(b []byte) bool {
		location = parseLocation(b)
		elsewhere = location != nil && !leadsTo(location, at.Gateway)
		return location != nil
	})
	if err == nil && elsewhere {
		u.count("portmap.elsewhere")
		err = errElsewhere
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

// leadsTo reports whether a URL is one of the gateway, by its address.
func leadsTo(to *url.URL, gateway netip.Addr) bool {
	addr, err := netip.ParseAddr(to.Hostname())
	return err == nil && addr == gateway && to.Scheme == "http"
}

// open reads the description, and returns the first line that has an address.
func (u *upnp) open(ctx context.Context, at Route, location *url.URL) (wan, netip.Addr, error) {
	client := u.client(at)
	root, err := describe(ctx, client, location)
	if err != nil {
		return nil, netip.Addr{}, err
	}
	failed := errors.New("it forwards no ports")
	left := upnpServices
	for _, kind := range []string{internetgateway2.URN_WANIPConnection_2, internetgateway2.URN_WANIPConnection_1, internetgateway2.URN_WANPPPConnection_1} {
		services, err := goupnp.NewServiceClientsFromRootDevice(root, location, kind)
		if err != nil {
			continue // it has none of this kind
		}
		for _, s := range services[:min(len(services), left)] {
			left--
			s.SOAPClient.HTTPClient = *client
			var service wan = &internetgateway2.WANIPConnection2{ServiceClient: s}
			switch kind {
			case internetgateway2.URN_WANIPConnection_1:
				service = &internetgateway2.WANIPConnection1{ServiceClient: s}
			case internetgateway2.URN_WANPPPConnection_1:
				service = &internetgateway2.WANPPPConnection1{ServiceClient: s}
			}
			text, err := service.GetExternalIPAddressCtx(ctx)
			if err != nil {
				failed = err
				continue
			}
			if address, err := netip.ParseAddr(text); err == nil && address.Is4() && !address.IsUnspecified() {
				return service, address, nil
			}
			failed = errors.New("it has no external address")
		}
	}
	return nil, netip.Addr{}, failed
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

// client speaks HTTP with the gateway alone, whatever the URLs of its answers say.
func (u *upnp) client(at Route) *http.Client {
	return &http.Client{
		Transport: &only{gateway: at.Gateway, count: u.count, next: &http.Transport{
			DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
				return u.network.Dial(ctx, "tcp4", address)
			},
			DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: upnpHeader,
		}},
		CheckRedirect: func(*http.Request, []*http.Request) error { return errors.New("it redirects to another URL") },
		Timeout:       upnpTimeout,
	}
}

// only lets requests to one address pass, and the beginning of what it answers.
type only struct {
	gateway netip.Addr
	count   func(reason string)
	next    http.RoundTripper
}

func (o *only) RoundTrip(r *http.Request) (*http.Response, error) {
	if !leadsTo(r.URL, o.gateway) {
		o.count("portmap.elsewhere")
		return nil, errElsewhere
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
