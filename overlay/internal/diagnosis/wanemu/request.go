package wanemu

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/planet"
)

// Everywhere, MaxImpairments and MaxDuration are overlay.Everywhere, overlay.MaxImpairments and overlay.MaxImpairTime.
const (
	Everywhere     = "*"
	MaxImpairments = planet.MaxSites
	MaxDuration    = 30 * 24 * time.Hour
)

// Timeout is how long a gateway has to answer a request for WAN emulation.
const Timeout = 5 * time.Second

// ErrImpairment is overlay.ErrImpairment.
var ErrImpairment = errors.New("impairment")

// Result is overlay.Impaired.
type Result struct {
	Gateway, Site, Error string
	Impairments          []peerapi.ImpairmentStatus
}

// Impair splits a request by gateway, sends each its part, and returns their impairments afterwards.
func (s *Service) Impair(ctx context.Context, req peerapi.ImpairRequest) ([]Result, error) {
	if err := s.check(req); err != nil {
		return nil, err
	}
	bySite := make(map[string][]peerapi.Impairment)
	for _, i := range req.Impairments {
		from := i.From
		if i.To == cmp.Or(from, s.cfg.Self.Certificate().Site) && (from != "" || !req.All) {
			return nil, fmt.Errorf("%w from %s to itself: want another site", ErrImpairment, i.To)
		}
		i.From = ""
		bySite[from] = append(bySite[from], i)
	}
	var gateways []*record.Record
	var parts []peerapi.ImpairRequest
	for _, r := range s.cfg.Registry.Members() {
		site, addressed := r.Chain.Certificate.Site, req.All || r.ID == s.cfg.Self.ID // by impairments without From
		part := peerapi.ImpairRequest{For: req.For, Clear: req.Clear, Impairments: bySite[site]}
		if addressed {
			part.Impairments = slices.DeleteFunc(slices.Concat(bySite[""], bySite[site]), func(i peerapi.Impairment) bool { return i.To == site })
		}
		if len(part.Impairments) > 0 || addressed && len(req.Impairments) == 0 {
			gateways, parts = append(gateways, r), append(parts, part)
		}
	}
	out := make([]Result, len(gateways))
	for i, result := range s.cfg.API.AskAll(ctx, Timeout, gateways, func(i int) peerapi.Request { return peerapi.Request{Op: peerapi.OpImpair, Impair: parts[i]} }) {
		c := gateways[i].Chain.Certificate
		out[i] = Result{Gateway: c.Gateway, Site: c.Site, Error: peerapi.Explain(result.Err), Impairments: result.Response.Impairments}
	}
	return out, nil
}

// check validates the values of a request, and then that its sites are in the mesh.
func (s *Service) check(req peerapi.ImpairRequest) error {
	if err := checkValues(req); err != nil {
		return err
	}
	known := map[string]bool{"": true}
	for _, r := range s.cfg.Registry.Members() {
		known[r.Chain.Certificate.Site] = true
	}
	for _, i := range req.Impairments {
		if !known[i.From] {
			return fmt.Errorf("%w from %.64q: want a site of this mesh", ErrImpairment, i.From)
		}
		if !req.Clear && !known[i.To] && i.To != Everywhere && !prefixOf(i).IsValid() {
			return fmt.Errorf("%w to %.64q: want a site of this mesh, or a prefix", ErrImpairment, i.To)
		}
	}
	return nil
}

func checkValues(req peerapi.ImpairRequest) error {
	if req.Clear || len(req.Impairments) == 0 {
		return nil
	}
	if req.For <= 0 || req.For > MaxDuration {
		return fmt.Errorf("%w for %v: want a time of up to %v", ErrImpairment, req.For, MaxDuration)
	}
	for _, i := range req.Impairments {
		if err := checkImpairment(i); err != nil {
			return fmt.Errorf("%w to %.64q: %w", ErrImpairment, i.To, err)
		}
	}
	return nil
}

func checkImpairment(i peerapi.Impairment) error {
	switch p := prefixOf(i); {
	case !p.IsValid() && (i.To == "" || strings.ContainsAny(i.To, "/:")):
		return errors.New("want a site, or a prefix such as 192.168.20.0/24")
	case p.IsValid() && p.Masked().String() != i.To:
		return fmt.Errorf("want %v", p.Masked())
	case p.IsValid() && (i.Control || i.Link.MTU != 0):
		return errors.New("control and mtu are about the path between gateways: want a site")
	}
	return i.Link.Check()
}

// prefixOf returns the zero Prefix if the destination is not a prefix.
func prefixOf(i peerapi.Impairment) netip.Prefix {
	p, _ := netip.ParsePrefix(i.To)
	return p
}
