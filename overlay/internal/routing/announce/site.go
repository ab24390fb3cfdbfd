package announce

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// SetStandalone sets the capability record.Standalone, which says that this member is not connected to its site's networks.
func (p *Publisher) SetStandalone(standalone bool) {
	if p.standalone.Swap(standalone) != standalone {
		p.RoutesChanged()
	}
}

// Standalone returns what SetStandalone set.
func (p *Publisher) Standalone() bool { return p.standalone.Load() }

// SetExit sets the capabilities about internet exits: record.ExitsIPv4, record.ExitsIPv6 and record.HasExitNode.
func (p *Publisher) SetExit(families record.Capabilities) {
	if p.exit.Swap(uint64(families)) != uint64(families) {
		p.Trigger()
	}
}

// SetHostTunnel sets record.HasHostTunnel.
func (p *Publisher) SetHostTunnel(has bool) {
	if p.hostTunnel.Swap(has) != has {
		p.Trigger()
	}
}

// SetAttached replaces the prefixes of the attached peers, and the LAN addresses through which the other gateways of the
// site reach those peers. It returns how many prefixes the record omits; disconnected prefixes are omitted first.
func (p *Publisher) SetAttached(list []record.Attached, nextHops []netip.Addr) (omitted int) {
	granted := p.cfg.Self.Granted()
	var kept []record.Attached
	// The connected prefixes go to the front, because the end of the list is cut off if the record is full.
	for _, connected := range []bool{true, false} {
		for _, a := range list {
			if a.Connected == connected && cidr.CoveredBy(a.Prefix, granted) {
				kept = append(kept, a)
			}
		}
	}
	omitted = max(0, len(kept)-record.MaxAttached)
	kept = kept[:len(kept)-omitted]
	nextHops = nextHops[:min(len(nextHops), record.MaxNextHops)]

	p.mu.Lock()
	changed := !slices.Equal(p.attached, kept) || !slices.Equal(p.nextHops, nextHops)
	p.attached, p.nextHops = kept, nextHops
	p.mu.Unlock()
	if changed {
		p.Trigger()
	}
	return omitted
}

// SetClients replaces Record.Clients: the addresses of the OpenVPN clients that this gateway's ACL names.
func (p *Publisher) SetClients(list []record.Client) {
	p.mu.Lock()
	changed := !slices.Equal(p.clients, list)
	p.clients = list
	p.mu.Unlock()
	if changed {
		p.Trigger()
	}
}

// draftSite adds to a record what the other members of the site need to know.
func (p *Publisher) draftSite(r *record.Record) {
	if p.Standalone() {
		r.Capabilities |= record.Standalone
	}
	if p.hostTunnel.Load() {
		r.Capabilities |= record.HasHostTunnel
	}
	r.Capabilities |= record.Capabilities(p.exit.Load())
	granted := r.Chain.Certificate.Prefixes() // may have shrunk since SetAttached
	p.mu.Lock()
	defer p.mu.Unlock()
	r.Attached = slices.DeleteFunc(slices.Clone(p.attached), func(a record.Attached) bool { return !cidr.CoveredBy(a.Prefix, granted) })
	r.Clients = slices.DeleteFunc(slices.Clone(p.clients), func(c record.Client) bool { return !cidr.CoveredBy(c.Prefix, granted) })
	r.NextHops = p.nextHops
}
