package router

import (
	"context"
	"fmt"
	"net"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// unmanaged is the Host of a gateway without a TUN device, whose packets never meet the host's routes.
type unmanaged struct {
	link  string              // Config.Interface
	addrs func() []netip.Addr // returns the result of Candidates; nil if there are no candidates
}

func (h *unmanaged) Candidates() []netip.Addr {
	if h.addrs == nil {
		return nil
	}
	return h.addrs()
}

func (h *unmanaged) CheckAttachments(list []site.Attachment) error {
	if err := validateAttachments(list, h.link); err != nil || len(list) == 0 {
		return err
	}
	return fmt.Errorf("attachments without device tun: %w", ErrUnsupported)
}

func (*unmanaged) CheckLAN(routes []hostnet.LANRoute) error {
	if len(routes) == 0 {
		return nil
	}
	return fmt.Errorf("routes through hosts of a lan without device tun: %w", ErrUnsupported)
}

// OnLink is true because the host's networks are not read, so no address can be ruled out.
func (*unmanaged) OnLink(netip.Addr) bool { return true }

// Keeps and Bypasses are true because the gateway's own packets follow the host's routes, and none of those leads into the overlay.
func (*unmanaged) Keeps(netip.Addr, netip.Prefix) bool { return true }
func (*unmanaged) Bypasses(netip.Addr) bool            { return true }

func (*unmanaged) Admits(netip.Addr) bool                                 { return false }
func (*unmanaged) Managed() bool                                          { return false }
func (*unmanaged) Facts() hostnet.Facts                                   { return hostnet.Facts{} }
func (*unmanaged) Collision(netip.Prefix) (string, bool)                  { return "", false }
func (*unmanaged) LANAddresses([]netip.Prefix) []netip.Addr               { return nil }
func (*unmanaged) WithOwnAddresses(r []meshtypes.Route) []meshtypes.Route { return r }
func (*unmanaged) Refresh([]netip.Prefix) error                           { return nil }
func (*unmanaged) Check()                                                 {}
func (*unmanaged) WithdrawOwnAddresses()                                  {}
func (*unmanaged) SetKernelPort(uint16)                                   {}
func (*unmanaged) Prepare(State) error                                    { return nil }
func (*unmanaged) Unenforced() error                                      { return nil }
func (*unmanaged) SetUplinks(map[netip.Addr]hostnet.BypassRoute)          {}
func (*unmanaged) Apply(context.Context, State) error                     { return nil }
func (*unmanaged) Run(ctx context.Context) error                          { <-ctx.Done(); return nil }
func (*unmanaged) CountHits() error                                       { return nil }
func (*unmanaged) Detach() error                                          { return nil }
func (*unmanaged) Close(bool) error                                       { return nil }

func (*unmanaged) SetBypass(context.Context, hostnet.Facts, []netip.Addr, []netip.Prefix) (bool, error) {
	return false, nil
}

// interfaceAddrs returns the global unicast addresses of all interfaces that are up, or the loopback addresses if
// there are no others.
func interfaceAddrs() []netip.Addr {
	interfaces, err := net.Interfaces()
	if err != nil { // net.Interfaces needs netlink, which systemd's RestrictAddressFamilies and Android may forbid
		return defaultSources()
	}
	var found, loopback []netip.Addr
	for _, i := range interfaces {
		if i.Flags&net.FlagUp == 0 {
			continue
		}
		addrs, err := i.Addrs()
		if err != nil {
			continue
		}
		for _, a := range addrs {
			p, err := netip.ParsePrefix(a.String())
			switch {
			case err != nil: // not an IP address
			case p.Addr().IsLoopback():
				loopback = append(loopback, p.Addr())
			case p.Addr().IsGlobalUnicast():
				found = append(found, p.Addr())
			}
		}
	}
	if len(found) == 0 {
		return loopback
	}
	return found
}

// defaultSources returns the source addresses of the default routes. Connecting a UDP socket sends no packet.
func defaultSources() (found []netip.Addr) {
	for _, documentation := range []string{"192.0.2.1:9", "[2001:db8::1]:9"} { // RFC 5737 and RFC 3849
		conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(documentation)))
		if err != nil {
			continue
		}
		if source := conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(); source.IsGlobalUnicast() {
			found = append(found, source)
		}
		_ = conn.Close() // nothing was sent
	}
	return found
}

func (*unmanaged) RedirectDNS([]netip.AddrPort) error { return errNoRedirection }

func (*unmanaged) AnswerForwarding(context.Context, peerapi.ForwardingQuery) *[2]Forwarding {
	return nil
}

func (*unmanaged) BlockedExit() site.Exit                 { return 0 }
func (*unmanaged) ForwardsPort(policy.Flow) (bool, error) { return false, nil }
func (*unmanaged) NATUsage() NATUsage                     { return NATUsage{} }

func (*unmanaged) RoutedToStandby() []netip.Prefix { return nil }
