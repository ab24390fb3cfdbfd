package overlay

import (
	"context"
	"fmt"
	"net"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/telemetry/diagnose"
)

// Diagnosis is the result of Mesh.Diagnose or Mesh.Trace. JSON-stable.
type Diagnosis struct {
	Findings []Finding `json:"findings,omitempty"`
	Skipped  []string  `json:"skipped,omitempty"` // what could not be checked, and why
	MTU      int       `json:"mtu,omitempty"`     // with a finding of check mtu: the value of Config.MTU that works
	Flow     Flow      `json:"flow,omitzero"`     // what Trace has followed
	Stages   []Stage   `json:"stages,omitempty"`  // of Trace, up to the one at which packets stop
}

// Stage is one step of a packet towards its destination. JSON-stable.
type Stage struct {
	// Name is route, forwarding, acl, path, far-gateway or far-lan; for a host of this site, the last one is lan.
	Name string `json:"name"`
	// State is ok, failed or unknown.
	State string `json:"state"`
	Text  string `json:"text"`
}

// Diagnose checks the host again, which updates Status.Findings, and returns the findings that the status does not
// have because they take packets: it asks up to 32 peers for their clocks and paths, pings them with large packets, and
// has the hosts in the LAN's neighbour cache pinged from here and from another site. It takes up to 10 s.
func (m *Mesh) Diagnose(ctx context.Context) Diagnosis {
	result := m.diagnose.Run(ctx)
	return Diagnosis{Findings: convert(result.Findings, publicFinding), Skipped: result.Skipped, MTU: result.MTU}
}

// Trace follows a TCP connection from this gateway to a port of a host, or a ping if port is 0, and says where its
// packets stop. The host is an address, or a name as for Lookup. It takes up to 15 s.
//
// Errors: ErrUnknownGateway for a name, ErrInvalidFlow for an address that is not that of one host.
func (m *Mesh) Trace(ctx context.Context, host string, port uint16) (Diagnosis, error) {
	if m.names.Resolves(canonicalName(host)) && len(m.named(host)) == 0 {
		addrs, err := m.resolve(ctx, query{host: host, limited: true, unreached: true})
		if err != nil {
			return Diagnosis{}, err
		}
		host = addrs[0].String()
	}
	to, err := netip.ParseAddr(host)
	if err != nil {
		records := m.named(host)
		if len(records) == 0 {
			return Diagnosis{}, fmt.Errorf("%q: %w", host, ErrUnknownGateway)
		}
		to = records[0].Overlay
	}
	if to = to.Unmap(); !to.IsGlobalUnicast() || to.Zone() != "" {
		return Diagnosis{}, fmt.Errorf("%w: %q is not the address of a host of the mesh", ErrInvalidFlow, host)
	}
	t := m.diagnose.Trace(ctx, m.cfg.Map.ToMesh(to), port)
	return Diagnosis{
		Findings: convert(t.Findings, publicFinding), Skipped: t.Skipped, MTU: t.MTU, Flow: Flow(t.Flow),
		Stages: convert(t.Stages, func(s diagnose.Stage) Stage { return Stage(s) }),
	}, nil
}

// ownNetwork returns what sends this gateway's own packets into the mesh.
func (m *Mesh) ownNetwork() diagnose.Network {
	if m.cfg.Device == DeviceTUN && m.hooks.Device == nil {
		return diagnose.Mapped{Host: diagnose.Kernel{Dialer: new(net.Dialer)}, Map: m.cfg.Map.table()}
	}
	return diagnose.Dialer(m.DialContext)
}
