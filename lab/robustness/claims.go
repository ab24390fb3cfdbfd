//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"strings"

	"github.com/planetmesh/planetmesh/lab/robustness/model"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

type route struct {
	Prefix  netip.Prefix
	Carrier string
	Local   bool
}

type routes []route

func (r *run) routes(ctx context.Context, d *daemon) (routes, error) {
	var response struct{ Routes routes }
	err := r.query(ctx, d, "routes", "", &response)
	return response.Routes, err
}

func (table routes) find(addr netip.Addr) *route {
	for i := range table {
		if table[i].Prefix.Contains(addr) {
			return &table[i]
		}
	}
	return nil
}

// checkClaims compares what "policy test", "routes" and "health" say with the model, to which the packets have just conformed.
func (r *run) checkClaims(ctx context.Context, step scenario.Step) (findings []finding) {
	tables := make(map[string]routes)
	for _, p := range r.traffic.probes {
		if p.broken || p.established == nil {
			continue
		}
		passes := p.want.Verdict == model.Must
		decided := p.want.Reason == model.Allowed || p.want.Reason == model.Denied
		if source, ok := r.traffic.checkSource(p, r.model.Source(p.Flow)); passes && !ok {
			findings = append(findings, p.finding("source", fmt.Sprint("arrives from ", source)))
		}
		// Only these steps change the ACL.
		if at := r.model.Evaluator(p.Flow); decided && at != "" && (step.Op == scenario.Setup || step.Op.SetsRules()) {
			if allowed, err := r.policyTest(ctx, r.daemon(at), p.Flow); err != nil || allowed != passes {
				findings = append(findings, p.finding("policy test", fmt.Sprintf("allowed: %v, error: %v", allowed, err)))
			}
		}
		// A revoked gateway stops sending when it is told, so only the routes of its peers show that they enforce the revocation.
		unrouted := p.From.Site.N == scenario.Hub.N && p.want.Reason == model.NotAnnounced ||
			p.want.Reason == model.Revoked && !p.To.Is(scenario.Leaf) && r.model.Connected(r.model.Active(p.From.Site))
		if p.From.Is(scenario.Host) && p.From.Site.N != p.To.Site.N && !p.To.Is(scenario.Internet) && (decided || unrouted) {
			gateway := r.model.Active(p.From.Site)
			var err error
			if tables[gateway] == nil {
				tables[gateway], err = r.routes(ctx, r.daemon(gateway))
			}
			if found := tables[gateway].find(p.Destination()); err != nil || (found != nil) != decided {
				findings = append(findings, p.finding("routes", fmt.Sprintf("%s lists the route %v, error: %v", gateway, found, err)))
			}
		}
	}
	for _, name := range step.Site.Gateways() {
		plain, withPrefix := r.model.Health(name)
		for args, want := range map[string]model.Verdict{"health": plain, "health --prefix " + meshLAN(step.Site)[0].String(): withPrefix} {
			if want == model.Either {
				continue
			}
			if out, err := r.command(ctx, r.daemon(name), "", strings.Fields(args)...); (err == nil) != (want == model.Must) {
				findings = append(findings, finding{
					invariant: "health", subject: name + "$ meshd " + args, text: fmt.Sprintf("%s succeed; it says %q, error: %v", want, out, err), class: args,
				})
			}
		}
	}
	return findings
}

// checkSource reports whether the latest payload has come from a gateway, if SNAT mode or an exit node has to translate it,
// and else from the address that the sender has in the mesh.
func (t *traffic) checkSource(p *probe, inMesh netip.Addr) (source netip.Addr, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return p.source, p.hasSource(inMesh)
}

// hasSource is checkSource for a caller that holds traffic.mu.
func (p *probe) hasSource(inMesh netip.Addr) bool {
	switch {
	case p.To.Is(scenario.Internet):
		return p.source == underlay(publicHost(scenario.Hub, 0), true)[p.Family]
	case p.Masqueraded():
		return p.source == p.To.Site.LAN(scenario.GatewayHost)[p.Family] || p.source == p.To.Site.LAN(scenario.GatewayHost + 1)[p.Family]
	case p.To.Is(scenario.Host) && p.From.Site.N != p.To.Site.N:
		return p.source == inMesh
	}
	return true
}

// policyTest asks whether the ACL allows a flow. The command takes the names of members, and the control socket does not.
func (r *run) policyTest(ctx context.Context, at *daemon, f scenario.Flow) (bool, error) {
	if f.Overlay() {
		_, err := r.command(ctx, at, "", "policy", "test", "--exit-code", f.From.SiteName, f.To.SiteName, f.Protocol, fmt.Sprint(f.Port))
		if exit := new(exec.ExitError); errors.As(err, &exit) && exit.ExitCode() == 3 {
			return false, nil
		}
		return err == nil, err
	}
	source := r.model.Source(f)
	if f.OverlaySource() {
		var status struct{ Self struct{ Overlay netip.Addr } }
		if err := r.query(ctx, r.daemon(f.From.Name), "status", "", &status); err != nil {
			return false, err
		}
		source = status.Self.Overlay
	}
	var verdict struct{ Allow bool }
	request := fmt.Sprintf(`{"from": "%v", "to": "%v", "protocol": %q, "port": %d}`, source, f.Destination(), f.Protocol, f.Port)
	err := r.query(ctx, at, "verdict", request, &verdict)
	return verdict.Allow, err
}
