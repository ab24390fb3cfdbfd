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

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
	"github.com/planetmesh/planetmesh/planet"
)

// The wildcard and the limits of impairments.
const (
	Everywhere     = "*"                 // all other sites as a destination, and all organisations in Config.Allow
	MaxImpairments = planet.MaxSites     // on one gateway
	MaxDuration    = 30 * 24 * time.Hour // of an impairment
)

// Timeout is how long a gateway has to answer a request for WAN emulation.
const Timeout = 5 * time.Second

// ErrImpairment is wrapped by the errors for an invalid impairment. Package overlay exports it as overlay.ErrImpairment.
var ErrImpairment = errors.New("impairment")

// Impair splits a request by gateway, and sends each gateway its part. It returns the impairments that those gateways have
// afterwards.
//
// An impairment with From goes to all gateways of the site From. An impairment without From goes to this gateway, or with
// req.All to every gateway outside the destination site. A request without impairments only lists the impairments, or with
// req.Clear removes all of them. It also goes to this gateway, or with req.All to every gateway.
func (s *Service) Impair(ctx context.Context, req meshtypes.ImpairRequest) ([]meshtypes.Impaired, error) {
	if err := s.check(req); err != nil {
		return nil, err
	}
	bySite := make(map[string][]meshtypes.Impairment) // by From; "" has the impairments that name no site
	for _, i := range req.Impairments {
		from := i.From
		fromAllSites := from == "" && req.All
		if i.To == cmp.Or(from, s.cfg.Self.Certificate().Site) && !fromAllSites {
			return nil, fmt.Errorf("%w from %s to itself: want another site", ErrImpairment, i.To)
		}
		i.From = ""
		bySite[from] = append(bySite[from], i)
	}
	var gateways []*record.Record
	var parts []meshtypes.ImpairRequest
	for _, r := range s.cfg.Registry.Members() {
		site := r.Chain.Certificate.Site
		isDefaultTarget := req.All || r.ID == s.cfg.Self.ID
		part := meshtypes.ImpairRequest{For: req.For, Clear: req.Clear, Impairments: bySite[site]}
		if isDefaultTarget {
			toOwnSite := func(i meshtypes.Impairment) bool { return i.To == site }
			part.Impairments = slices.DeleteFunc(slices.Concat(bySite[""], bySite[site]), toOwnSite)
		}
		listsOrClearsAll := isDefaultTarget && len(req.Impairments) == 0
		if len(part.Impairments) > 0 || listsOrClearsAll {
			gateways = append(gateways, r)
			parts = append(parts, part)
		}
	}
	out := make([]meshtypes.Impaired, len(gateways))
	requestFor := func(i int) peerapi.Request { return peerapi.Request{Op: peerapi.OpImpair, Impair: parts[i]} }
	for i, result := range s.cfg.API.AskAll(ctx, Timeout, gateways, requestFor) {
		c := gateways[i].Chain.Certificate
		out[i] = meshtypes.Impaired{
			Gateway: c.Gateway, Site: c.Site, Error: peerapi.Explain(result.Err), Impairments: result.Response.Impairments,
		}
	}
	return out, nil
}

// check validates the values of a request, and then that its sites are in the mesh.
func (s *Service) check(req meshtypes.ImpairRequest) error {
	if err := checkValues(req); err != nil {
		return err
	}
	known := map[string]bool{"": true} // the sites of the mesh; From may also be empty
	for _, r := range s.cfg.Registry.Members() {
		known[r.Chain.Certificate.Site] = true
	}
	for _, i := range req.Impairments {
		if !known[i.From] {
			return fmt.Errorf("%w from %.64q: want a site of this mesh", ErrImpairment, i.From)
		}
		validTo := known[i.To] || i.To == Everywhere || prefixOf(i).IsValid()
		if !req.Clear && !validTo {
			return fmt.Errorf("%w to %.64q: want a site of this mesh, or a prefix", ErrImpairment, i.To)
		}
	}
	return nil
}

// checkValues validates the duration and the impairments of a request that adds impairments.
func checkValues(req meshtypes.ImpairRequest) error {
	if req.Clear || len(req.Impairments) == 0 {
		return nil
	}
	if req.For <= 0 || req.For > MaxDuration {
		return fmt.Errorf("%w for %v: want a time of up to %s", ErrImpairment, req.For, textfmt.Duration(MaxDuration))
	}
	for _, i := range req.Impairments {
		if err := checkImpairment(i); err != nil {
			return fmt.Errorf("%w to %.64q: %w", ErrImpairment, i.To, err)
		}
	}
	return nil
}

// checkImpairment validates the form of the destination, and the properties of the link.
func checkImpairment(i meshtypes.Impairment) error {
	switch p := prefixOf(i); {
	case !p.IsValid() && (i.To == "" || strings.ContainsAny(i.To, "/:")): // missing, or a malformed prefix
		return errors.New("want a site, or a prefix such as 192.168.20.0/24")
	case p.IsValid() && p.Masked().String() != i.To: // To is the key of a rule, so a prefix must have only one spelling
		return fmt.Errorf("want %v", p.Masked())
	case p.IsValid() && (i.Control || i.Link.MTU != 0):
		return errors.New("control and mtu are about the path between gateways: want a site")
	}
	return i.Link.Check()
}

// prefixOf returns the destination of an impairment as a prefix, or the zero Prefix if the destination is not a prefix.
func prefixOf(i meshtypes.Impairment) netip.Prefix {
	p, _ := netip.ParsePrefix(i.To)
	return p
}
