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

// wan is a WAN connection service of a router. All of wanTypes have the same actions, each in its own XML namespace.
type wan struct {
	client    *soap.SOAPClient
	namespace string
}

// wanEntry is a port mapping in the router's list.
type wanEntry struct {
	internal netip.AddrPort // not valid if the entry names its host otherwise
	enabled  bool
	name     string
	lease    time.Duration // 0: for ever
}

// wanKey selects an entry. The fields of requests are in the order of the specification, on which routers rely.
type wanKey struct{ NewRemoteHost, NewExternalPort, NewProtocol string }

func keyOf(port uint16) *wanKey { return &wanKey{"", strconv.Itoa(int(port)), "UDP"} }

func (w *wan) externalAddress(ctx context.Context) (netip.Addr, error) {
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

func (w *wan) entry(ctx context.Context, port uint16) (wanEntry, error) {
	var out struct {
		NewInternalPort                                          uint16
		NewInternalClient, NewEnabled, NewPortMappingDescription string
		NewLeaseDuration                                         uint32
	}
	if err := w.client.PerformActionCtx(ctx, w.namespace, "GetSpecificPortMappingEntry", keyOf(port), &out); err != nil {
		return wanEntry{}, err
	}
	enabled, err := soap.UnmarshalBoolean(out.NewEnabled)
	client, _ := netip.ParseAddr(out.NewInternalClient) // a host name is not ours
	return wanEntry{
		internal: netip.AddrPortFrom(client, out.NewInternalPort), enabled: enabled,
		name: out.NewPortMappingDescription, lease: time.Duration(out.NewLeaseDuration) * time.Second,
	}, err
}

func (w *wan) addMapping(ctx context.Context, port uint16, internal netip.AddrPort, lease time.Duration) error {
	key := keyOf(port)
	return w.client.PerformActionCtx(ctx, w.namespace, "AddPortMapping", &struct {
		NewRemoteHost, NewExternalPort, NewProtocol, NewInternalPort, NewInternalClient string
		NewEnabled, NewPortMappingDescription, NewLeaseDuration                         string
	}{
		key.NewRemoteHost, key.NewExternalPort, key.NewProtocol, strconv.Itoa(int(internal.Port())), internal.Addr().String(),
		"1", upnpName, strconv.Itoa(int(lease / time.Second)),
	}, nil)
}

func (w *wan) deleteMapping(ctx context.Context, port uint16) error {
	return w.client.PerformActionCtx(ctx, w.namespace, "DeletePortMapping", keyOf(port), nil)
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
