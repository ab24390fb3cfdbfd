package portmap

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/huin/goupnp/soap"
)

// Error codes of AddPortMapping (WANIPConnection:1, section 2.4.16).
const (
	upnpInvalidArgs   = 402 // some routers send it in place of 725
	upnpConflict      = 718
	upnpOnlyPermanent = 725
)

// wanService is a WAN connection service of a router. All of wanTypes have the same actions, each in its own XML namespace.
type wanService struct {
	client    *soap.SOAPClient
	namespace string
}

// wanEntry is a port mapping in the router's list.
type wanEntry struct {
	internal netip.AddrPort // not valid if the entry has a host name in place of an address
	enabled  bool
	name     string
	lease    time.Duration // 0 means permanent
}

// wanKey selects an entry. The fields of requests are in the order of the specification, on which routers rely.
type wanKey struct{ NewRemoteHost, NewExternalPort, NewProtocol string }

func keyOf(port uint16) *wanKey { return &wanKey{"", strconv.Itoa(int(port)), "UDP"} }

func (w *wanService) externalAddress(ctx context.Context) (netip.Addr, error) {
	var out struct{ NewExternalIPAddress string }
	if err := w.client.PerformActionCtx(ctx, w.namespace, "GetExternalIPAddress", nil, &out); err != nil {
		return netip.Addr{}, err
	}
	address, err := netip.ParseAddr(strings.TrimSpace(out.NewExternalIPAddress))
	if err != nil || !address.Is4() || address.IsUnspecified() {
		return netip.Addr{}, errors.New("it has no external address")
	}
	return address, nil
}

// entry returns the router's mapping for an external UDP port. A port without a mapping is an error.
func (w *wanService) entry(ctx context.Context, port uint16) (wanEntry, error) {
	var out struct {
		NewInternalPort                                          uint16
		NewInternalClient, NewEnabled, NewPortMappingDescription string
		NewLeaseDuration                                         uint32
	}
	if err := w.client.PerformActionCtx(ctx, w.namespace, "GetSpecificPortMappingEntry", keyOf(port), &out); err != nil {
		return wanEntry{}, err
	}
	enabled, err := soap.UnmarshalBoolean(out.NewEnabled)
	client, _ := netip.ParseAddr(out.NewInternalClient) // our own mappings never have a host name
	return wanEntry{
		internal: netip.AddrPortFrom(client, out.NewInternalPort), enabled: enabled,
		name: out.NewPortMappingDescription, lease: time.Duration(out.NewLeaseDuration) * time.Second,
	}, err
}

func (w *wanService) addMapping(ctx context.Context, port uint16, internal netip.AddrPort, lease time.Duration) error {
	key := keyOf(port)
	return w.client.PerformActionCtx(ctx, w.namespace, "AddPortMapping", &struct {
		NewRemoteHost, NewExternalPort, NewProtocol, NewInternalPort, NewInternalClient string
		NewEnabled, NewPortMappingDescription, NewLeaseDuration                         string
	}{
		key.NewRemoteHost, key.NewExternalPort, key.NewProtocol, strconv.Itoa(int(internal.Port())), internal.Addr().String(),
		"1", upnpName, strconv.Itoa(int(lease / time.Second)),
	}, nil)
}

func (w *wanService) deleteMapping(ctx context.Context, port uint16) error {
	return w.client.PerformActionCtx(ctx, w.namespace, "DeletePortMapping", keyOf(port), nil)
}

// upnpErrorCode returns the UPnP error code of a SOAP fault, or 0 if err is not such a fault.
func upnpErrorCode(err error) int {
	if fault, ok := errors.AsType[*soap.SOAPFaultError](err); ok {
		return fault.Detail.UPnPError.Errorcode
	}
	return 0
}

// briefError removes the router's text from an error, because the library includes whole responses in its errors.
func briefError(err error) error {
	const maxLength = 150 // in bytes; only an error that includes a response is longer
	switch {
	case upnpErrorCode(err) != 0:
		return fmt.Errorf("error %d", upnpErrorCode(err))
	case err != nil && len(err.Error()) > maxLength:
		return errors.New("malformed response")
	}
	return err
}
