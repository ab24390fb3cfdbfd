package core

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/names"
)

// Diagnose checks the host again, which updates Status.Findings. It returns the further findings that the status lacks,
// because their checks send packets. Diagnose asks up to 32 peers for their clocks and paths, pings these peers with large
// packets, and measures their loss. It also tests the return routes of the hosts in the LAN's neighbour cache.
// It takes up to 10 s.
func (m *Mesh) Diagnose(ctx context.Context) Diagnosis {
	return m.diagnose.Run(ctx)
}

// DiagnoseListeners returns the firewall rules of this host that close the ports of listeners. It needs DeviceTUN.
func (m *Mesh) DiagnoseListeners(listeners []Listener) []Finding {
	if !m.host.Managed() {
		return nil
	}
	return m.diagnose.CheckListeners(listeners)
}

// TraceRequest is the flow that Mesh.TraceFlow follows.
type TraceRequest struct {
	// From is the source address. If To is at another site, From is a host of this site, and the zero value lets TraceFlow
	// choose a host. If To is at this site, From may be anywhere, and the zero value means this gateway.
	From netip.Addr
	To   string // an address, or a name as for Lookup
	Port uint16 // the destination port; 0 means a ping
	UDP  bool   // Port is a UDP port, and not a TCP port
}

// TraceFlow sends a few packets of a flow as if they came from its source, observes them and their replies at both
// gateways, and says where they stop. It takes up to 20 s. If no DNS server answers for a name, the result has only findings.
//
// Errors: ErrUnknownGateway for an unknown name. ErrInvalidFlow for an address that does not identify one host, for
// addresses of different families, and for UDP without a port.
func (m *Mesh) TraceFlow(ctx context.Context, req TraceRequest) (Diagnosis, error) {
	host := req.To
	from := req.From.Unmap()
	flow := Flow{Protocol: "tcp", Port: req.Port}
	switch {
	case req.UDP && req.Port == 0:
		return Diagnosis{}, fmt.Errorf("%w: UDP needs a port", ErrInvalidFlow)
	case req.UDP:
		flow.Protocol = "udp"
	case req.Port == 0:
		flow.Protocol = "icmp"
	}
	// The destination becomes one address in two steps. First, a DNS name that a site publishes is replaced by one of its
	// addresses, unless a gateway or a site has that name. Second, the name of a gateway or a site becomes an overlay address.
	if m.names.Resolves(canonicalName(host)) && len(m.membersNamed(host)) == 0 {
		_, err := m.names.Lookup(ctx, canonicalName(host))
		if unavailable, ok := errors.AsType[*names.UnavailableError](err); ok {
			return Diagnosis{
				Findings: unavailable.Findings,
				Skipped:  []string{"the flow, because " + host + " is not resolved"},
			}, nil
		}
		q := dialQuery(host)
		q.includeUnreachable = true
		addrs, err := m.resolve(ctx, q)
		if err != nil {
			return Diagnosis{}, err
		}
		host = preferFamilyOf(from, addrs).String()
	}
	to, err := netip.ParseAddr(host)
	if err != nil { // host is the name of a gateway or a site
		records := m.membersNamed(host)
		if len(records) == 0 {
			return Diagnosis{}, fmt.Errorf("%q: %w", host, ErrUnknownGateway)
		}
		to = records[0].Overlay
	}
	to = to.Unmap()
	if !isHostAddr(to) {
		return Diagnosis{}, fmt.Errorf("%w: %q is not the address of a host of the mesh", ErrInvalidFlow, host)
	}
	isOtherHostOfFamily := isHostAddr(from) && from.Is4() == to.Is4() && from != to
	if from.IsValid() && !isOtherHostOfFamily {
		return Diagnosis{}, fmt.Errorf("%w: the source %v is not another host in the address family of %v", ErrInvalidFlow, from, to)
	}
	// The caller may name a host by its address in the LAN, which Config.Map translates to its address in the mesh.
	flow.From, flow.To = m.cfg.Map.ToMesh(from), m.cfg.Map.ToMesh(to)
	return m.diagnose.Trace(ctx, flow), nil
}

// preferFamilyOf returns the first of addrs that has the address family of from. If from is not valid, or if no address
// has that family, it returns addrs[0].
func preferFamilyOf(from netip.Addr, addrs []netip.Addr) netip.Addr {
	i := slices.IndexFunc(addrs, func(a netip.Addr) bool { return from.IsValid() && a.Is4() == from.Is4() })
	if i < 0 {
		return addrs[0]
	}
	return addrs[i]
}

// isHostAddr reports whether a can be the address of one host of the mesh.
func isHostAddr(a netip.Addr) bool { return a.IsGlobalUnicast() && a.Zone() == "" }
