package mesh

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Find determines which hosts of sites without a gateway are in the mesh, and which host
// issues tickets for the others. It returns nil if the inventory has no such site. The caller
// sets Program and Recovery. The errors name what keeps hosts from joining.
func Find(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (*Config, error) {
	if len(inv.Members()) == 0 {
		return nil, nil
	}
	states := inspectAll(ctx, inv, hosts)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	for _, hs := range states {
		if hs.member && !hs.inMesh && hs.err != nil {
			return nil, hs.err // the unreachable host may be the issuer
		}
	}
	if err := checkSameMesh(states); err != nil {
		return nil, err
	}
	m := &Config{states: states}
	for _, hs := range states {
		// A member is usable only if its meshd runs and it has its address.
		if hs.member && (hs.status == nil || !hs.hasAddress) {
			m.Outside = append(m.Outside, hs.host.Name)
		}
	}
	if err := m.chooseIssuer(inv); err != nil {
		return nil, err
	}
	founder := ""
	if m.Founds {
		founder = m.Issuer
	}
	m.enrolments = newEnrolments(states, hosts, founder)
	if at := slices.IndexFunc(states, func(hs *hostState) bool { return hs.hasRootKey }); at >= 0 {
		m.RootKeyHost = states[at].host.Name
		m.SecondIssuer = secondIssuer(inv, states, states[at])
	}
	return m, nil
}

// chooseIssuer sets Issuer and Founds from the states of the hosts. It takes the first of these:
//
//  1. a host on which an earlier run has begun to found the mesh
//  2. an issuer whose meshd runs
//  3. an issuer whose meshd does not answer
//  4. if no mesh exists, a founder: the first control plane, or else the first member
//
// If there is no such host, chooseIssuer fails only if a member has yet to join.
func (m *Config) chooseIssuer(inv *inventory.Inventory) error {
	first := func(match func(*hostState) bool) *hostState {
		if at := slices.IndexFunc(m.states, match); at >= 0 {
			return m.states[at]
		}
		return nil
	}
	founding := first(func(hs *hostState) bool { return hs.founding })
	runningIssuer := first(func(hs *hostState) bool { return hs.issuer && hs.status != nil })
	anyIssuer := first(func(hs *hostState) bool { return hs.issuer })
	meshExists := hasGateways(inv) || slices.ContainsFunc(m.states, func(hs *hostState) bool { return hs.inMesh })
	memberMustJoin := slices.ContainsFunc(m.states, func(hs *hostState) bool { return hs.member && !hs.inMesh })
	switch {
	case founding != nil: // an interrupted foundation resumes
		m.Issuer, m.Founds = founding.host.Name, true
	case runningIssuer != nil:
		m.Issuer = runningIssuer.host.Name
	case anyIssuer != nil:
		m.Issuer = anyIssuer.host.Name
	case !meshExists && len(m.states) > 0:
		founder := first(func(hs *hostState) bool { return hs.host.IsControlPlane() })
		if founder == nil {
			founder = m.states[0]
		}
		m.Issuer, m.Founds = founder.host.Name, true
	case memberMustJoin:
		return noIssuer(inv, m.states)
	}
	return nil
}

// checkSameMesh rejects hosts of different meshes. The first host that responds is the
// reference; gateways come before members.
func checkSameMesh(states []*hostState) error {
	var first *hostState
	var errs []error
	for _, hs := range states {
		switch {
		case hs.status == nil: // without a status, the host's mesh is unknown
		case first == nil:
			first = hs
		case hs.status.Mesh.ID != first.status.Mesh.ID:
			fix := "on " + hs.host.Name + ", if that mesh is no longer needed: systemctl disable --now meshd; meshd cleanup; mv " +
				meshState + " " + meshState + ".old"
			errs = append(errs, cli.Hint(fmt.Errorf("%s is a member of another mesh already: %s (%.10s), and %s is in %s (%.10s)",
				hs.host.Name, hs.status.Mesh.Name, hs.status.Mesh.ID, first.host.Name, first.status.Mesh.Name, first.status.Mesh.ID), fix))
		}
	}
	return errors.Join(errs...)
}

// noIssuer returns the error for a mesh without an issuer in the inventory, which no host can join.
func noIssuer(inv *inventory.Inventory, states []*hostState) error {
	var silent []string // the gateways whose meshd does not answer
	for _, hs := range states {
		if !hs.member && hs.status == nil {
			silent = append(silent, hs.host.Name)
		}
	}
	// Advise a new mesh only if no gateway and no uninspected member can still be an issuer.
	allMembersInspected := !hasGateways(inv) && len(states) == len(inv.Members())
	if fix := refoundHint(states); fix != "" && allMembersInspected {
		return cli.Hint(errors.New("the host that founded the mesh is gone, and there is no other issuer"), fix)
	}
	if len(silent) > 0 {
		return cli.Hint(fmt.Errorf("no host of the inventory is an issuer of the mesh, and meshd does not answer on %s", strings.Join(silent, ", ")),
			"on "+silent[0]+": systemctl start meshd && meshd status")
	}
	return cli.Hint(errors.New("no host of the inventory is an issuer of the mesh, so no other host can join"),
		"add an issuer to the inventory, such as the gateway where meshd init was run; meshd status shows whether a gateway is one")
}

// refoundHint explains how to move hosts to a new mesh after the issuer is lost. It is empty
// if the mesh has gateways, since the issuer may then be a gateway outside the inventory.
func refoundHint(states []*hostState) string {
	var names []string
	for _, hs := range states {
		if !hs.member {
			return ""
		}
		if hs.inMesh {
			names = append(names, hs.host.Name)
		}
	}
	return fmt.Sprintf("on %s: systemctl stop meshd; mv %s %s.old   # then kubeinit apply founds a new mesh: addresses stay, and the cluster pauses for some seconds",
		strings.Join(names, ", "), meshState, meshState)
}
