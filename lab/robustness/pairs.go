//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/robustness/model"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// youngestFlow is the least age of the flows at a crash. The gateways of a pair copy their conntrack entries every second,
// and a younger flow may lose its direction (docs/policy.md).
const youngestFlow = 3 * time.Second

// checkStateSync reports a standby that does not get the conntrack entries of the connections that its LAN has opened.
func (r *run) checkStateSync(ctx context.Context, s scenario.Site) []finding {
	ctx, cancel := context.WithTimeout(ctx, r.patience)
	defer cancel()
	began := time.Now()
	defer func() { _ = sleep.For(ctx, youngestFlow-time.Since(began)) }() // the next operation notices the end of ctx
	err := meshlab.Await(ctx, func() error {
		return r.traffic.hosts[s.LastGateway()].do(func() error {
			entries, err := netlink.ConntrackTableList(netlink.ConntrackTable, netlink.FAMILY_ALL)
			for _, p := range r.traffic.active() {
				if !p.Established || p.want.Verdict != model.Must || p.From.Name != s.Label("host") || p.To.Site.N == s.N || p.To.Is(scenario.Resolver) {
					continue
				}
				port := netip.MustParseAddrPort(p.conn.LocalAddr().String()).Port()
				if !slices.ContainsFunc(entries, func(e *netlink.ConntrackFlow) bool { return e.Forward.SrcPort == port }) {
					return errors.Join(err, fmt.Errorf("has no conntrack entry for %v", p))
				}
			}
			return nil
		})
	})
	if took := time.Since(began); err == nil && r.limit > 0 && took > r.limit {
		err = fmt.Errorf("has the conntrack entries after %v, and the limit is %v", took, r.limit)
	}
	if err != nil {
		return []finding{{invariant: "failover", subject: s.LastGateway(), text: err.Error()}}
	}
	return nil
}

// checkActiveGateways reports the daemons that route the LAN of a pair to its standby.
func (r *run) checkActiveGateways(ctx context.Context) (findings []finding) {
	for _, s := range r.scenario.Sites {
		active := r.model.Active(s)
		if !s.Has(scenario.Pair) || !r.model.Connected(active) {
			continue
		}
		for _, d := range r.daemons {
			if !r.model.Connected(d.name) {
				continue
			}
			table, _ := r.routes(ctx, d) // missing routes show in the flows
			if route := table.find(meshLAN(s)[0].Addr()); route != nil && route.Carrier != active && route.Carrier != "" {
				text := fmt.Sprintf("routes %v to %s, and not to %s", route.Prefix, route.Carrier, active)
				findings = append(findings, finding{invariant: "failover", subject: d.name, text: text})
			}
		}
	}
	return findings
}
