// Package current implements package release with this tree. The simulator's build also compiles this file against
// release 0.2.0, so it may use only the API that both have.
package current

import (
	"bytes"
	"context"
	"encoding/json"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/lab/sim/trust/release"
	"github.com/planetmesh/planetmesh/overlay"
)

// Release returns the imported version of package overlay.
func Release() release.Release { return library{} }

type library struct{}

func (library) Init(h release.Host, site string, prefix netip.Prefix) (release.Identity, string, error) {
	prefixes := []netip.Prefix{prefix}
	r, err := overlay.Init(h.Store, overlay.InitRequest{Mesh: "sim", Site: site, Gateway: site, Prefixes: prefixes, Now: h.Now})
	return release.Identity{ID: r.GatewayID.String(), Name: r.Gateway, Site: r.Site, Prefixes: prefixes}, r.Recovery.Reveal(), err
}

func (library) Join(ctx context.Context, h release.Host, text string, first release.Identity) (release.Identity, error) {
	ticket, err := overlay.ParseTicket(text)
	if err != nil {
		return release.Identity{}, err
	}
	r, err := overlay.Join(ctx, h.Store, ticket, overlay.JoinOptions{
		ListenPacket: h.ListenPacket, Now: h.Now, Logger: h.Logger,
		First: overlay.FirstGateway{Site: first.Site, Gateway: first.Name, Prefixes: first.Prefixes},
	})
	return release.Identity{ID: r.GatewayID.String(), Name: r.Gateway, Site: r.Site, Prefixes: r.Prefixes, NotAfter: r.NotAfter}, err
}

func (library) Open(ctx context.Context, h release.Host) (release.Gateway, error) {
	m, err := overlay.Open(ctx, overlay.Config{
		Store: h.Store, Device: overlay.DeviceNone, Port: overlay.DefaultPort, Seeds: h.Seeds,
		ListenPacket: h.ListenPacket, LocalAddrs: h.LocalAddrs, Now: h.Now, Logger: h.Logger,
	})
	if err != nil {
		return nil, err
	}
	return gateway{m}, nil
}

func (library) NewRecoverySecret() string { return overlay.NewRecoverySecret().Reveal() }

type gateway struct{ mesh *overlay.Mesh }

func (g gateway) Close() error          { return g.mesh.Close() }
func (g gateway) Done() <-chan struct{} { return g.mesh.Done() }

func (g gateway) Status() release.Status {
	s := g.mesh.Status()
	out := release.Status{
		ID: s.Self.ID, Issuer: s.Self.Issuer, NotAfter: s.Self.NotAfter, Granted: s.Self.Granted, Warnings: s.Warnings,
		Peers: make(map[string]string), Routes: make(map[netip.Prefix]string),
	}
	policy, _ := json.Marshal(g.mesh.Trust().Policy()) // 0.2.0 lacks a field
	_ = json.Unmarshal(policy, &out.ACL)
	_ = json.Unmarshal(policy, &struct{ Signers *[]string }{&out.Signers})
	for _, p := range s.Peers {
		out.Peers[p.ID] = string(p.State)
	}
	for _, r := range s.Routes {
		if _, taken := out.Routes[r.Prefix]; !taken || !r.Local {
			out.Routes[r.Prefix] = r.Gateway
		}
	}
	return out
}

func (g gateway) Ticket(req release.TicketRequest) (release.Ticket, error) {
	text, err := json.Marshal(req)
	if err != nil {
		return release.Ticket{}, err
	}
	var request overlay.TicketRequest
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&request); err != nil {
		return release.Ticket{}, err
	}
	issuer, err := g.mesh.Issuer()
	if err != nil {
		return release.Ticket{}, err
	}
	before := issuer.Tickets()
	t, err := g.mesh.Ticket(request)
	if err != nil {
		return release.Ticket{}, err
	}
	out := release.Ticket{Text: t.Text(), Expiry: t.Expiry()}
	for _, listed := range issuer.Tickets() {
		if listed.Site == req.Site && !slices.ContainsFunc(before, func(b overlay.TicketStatus) bool { return b.ID == listed.ID }) {
			out.ID = listed.ID
		}
	}
	return out, nil
}

func (g gateway) Cancel(ticket string) error {
	issuer, err := g.mesh.Issuer()
	if err == nil {
		_, err = issuer.Cancel(ticket)
	}
	return err
}

func (g gateway) Members() ([]release.Member, error) {
	issuer, err := g.mesh.Issuer()
	if err != nil {
		return nil, err
	}
	return members(issuer.Members()), nil
}

func members(list []overlay.Member) (out []release.Member) {
	for _, m := range list {
		out = append(out, release.Member{ID: m.ID, NotAfter: m.NotAfter})
	}
	return out
}

func (g gateway) Remove(name string) (gateways, tickets []string, err error) {
	issuer, err := g.mesh.Issuer()
	if err != nil {
		return nil, nil, err
	}
	r, err := issuer.Remove(name)
	for _, m := range r.Members {
		gateways = append(gateways, m.ID)
	}
	for _, t := range r.Tickets {
		tickets = append(tickets, t.ID)
	}
	return gateways, tickets, err
}

func (g gateway) Widen(ctx context.Context, name string, prefix netip.Prefix) error {
	_, err := g.mesh.WidenGrant(ctx, overlay.WidenRequest{Gateway: name, Prefixes: []netip.Prefix{prefix}})
	return err
}

func (g gateway) Narrow(ctx context.Context, name string, prefix netip.Prefix) error {
	issuer, err := g.mesh.Issuer()
	if err == nil {
		_, err = issuer.Narrow(ctx, name, []netip.Prefix{prefix})
	}
	return err
}

func (g gateway) AddIssuer(ctx context.Context, name string) error {
	return g.mesh.Trust().AddIssuer(ctx, name)
}

func (g gateway) SetACL(text string) error         { return g.mesh.Trust().SetPolicy(text) }
func (g gateway) Leave(ctx context.Context) error  { return g.mesh.Trust().Leave(ctx) }
func (g gateway) Rotate(ctx context.Context) error { return g.mesh.Trust().Rotate(ctx) }

func (g gateway) Recover(ctx context.Context, req release.RecoverRequest) (release.Recovery, error) {
	r, err := g.mesh.Trust().Recover(ctx, overlay.RecoverRequest{
		Secret: overlay.RecoverySecret(req.Secret), Next: overlay.RecoverySecret(req.Next), Plan: req.Plan,
		Without: req.Without, Stolen: req.Stolen, KeepIssuers: req.KeepIssuers,
	})
	return release.Recovery{Members: members(r.Members), Plan: r.Plan, Behind: r.Behind}, err
}
