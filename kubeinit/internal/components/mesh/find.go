package mesh

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh/meshstatus"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// hostState is the mesh state of a host that runs meshd or will run it.
type hostState struct {
	host        *inventory.Host
	member      bool               // the host is in a site without a gateway; otherwise it is a gateway
	inMesh      bool               // the host has the certificate of some mesh
	issuer      bool               // meshd says that the host is an issuer or, without a status, the host has an issuer's key
	hasRootKey  bool               // the host has the root CA key
	createdRoot bool               // kubeinit has created a root CA on the host
	founding    bool               // kubeinit has begun to found a mesh on the host, and has not finished; see meshFounded
	hasAddress  bool               // the host's NodeIP is on one of its interfaces
	status      *meshstatus.Status // the answer of meshd status; nil if meshd was not asked or did not answer
	err         error              // why the inspection has failed
}

// inspectScript prints a member's state without using meshd.
const inspectScript = `state=$1 address=$2 founded=$3
[ -e "$founded" ] && echo begun
[ -e "$state/certificate" ] && echo state
[ -e "$state/issuer.key" ] && echo issuer
[ -e "$state/authority.key" ] && echo root
{ [ -e ` + rootCreated + ` ] || grep -qsF '` + foundation + `' ` + journal.File + `; } && echo had-root
ip -o address show to "$address" 2>/dev/null | grep -q . && echo address
true`

// inspect fills in the state from the host. For a member it first looks at the files, and asks meshd only if the member has
// joined or founded a mesh. For a gateway it only asks meshd.
func (hs *hostState) inspect(ctx context.Context, h host.Host) {
	if hs.member {
		args := []string{"sh", "-c", inspectScript, "kubeinit-look", meshState, hs.host.NodeIP.String(), meshFounded}
		out, err := h.Run(ctx, host.Command{Args: args})
		if err != nil {
			hs.err = err
			return
		}
		words := strings.Fields(out.Stdout)
		hs.inMesh = slices.Contains(words, "state")
		hs.issuer = slices.Contains(words, "issuer")
		hs.hasAddress = slices.Contains(words, "address")
		hs.hasRootKey = slices.Contains(words, "root")
		hs.createdRoot = slices.Contains(words, "had-root")
		hs.founding = slices.Contains(words, "begun")
		if hs.founding || !hs.inMesh {
			return
		}
	}
	s, err := readStatus(ctx, h)
	if err != nil {
		hs.err = err
		return
	}
	hs.status = &s
	hs.inMesh = true
	hs.issuer = s.Self.Issuer
}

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

// chooseIssuer sets Issuer and Founds from the states of the hosts. Without an issuer, it fails only if a member has yet to join.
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

// inspectAll inspects the connected gateways and members in parallel. The gateways come first in the result.
func inspectAll(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) []*hostState {
	var states []*hostState
	for _, s := range inv.Sites {
		for _, name := range s.Gateways {
			if h := inv.Host(name); h != nil && s.Mesh == inventory.MeshMeshd {
				states = append(states, &hostState{host: h})
			}
		}
	}
	for _, h := range inv.Members() {
		states = append(states, &hostState{host: h, member: true})
	}
	states = slices.DeleteFunc(states, func(hs *hostState) bool { return hosts[hs.host.Name] == nil })
	var wg sync.WaitGroup
	for _, hs := range states {
		wg.Go(func() { hs.inspect(ctx, hosts[hs.host.Name]) })
	}
	wg.Wait()
	return states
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
			fix := "on " + hs.host.Name + ", if that mesh is no longer needed: systemctl disable --now meshd; mv " +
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

// Timeout and poll interval for members that have just joined. Reachable gateways connect
// within a second or two.
const (
	reachWait  = 45 * time.Second
	reachPause = 500 * time.Millisecond
)

// Await waits until every member of the mesh reaches every other member and the gateways, so that
// the following measurements do not include connection setup.
func Await(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) error {
	limited, cancel := context.WithTimeout(ctx, reachWait)
	defer cancel()
	var err error
	for range kube.Attempts(limited, reachPause) {
		err = unreachablePairs(inspectAll(limited, inv, hosts))
		if err == nil {
			return nil
		}
	}
	return errors.Join(context.Cause(ctx), err)
}

// unreachablePairs returns an error for each member whose meshd does not respond, and for each pair of hosts that lacks a path
// in either direction. It does not check pairs of two gateways.
func unreachablePairs(states []*hostState) error {
	var errs []error
	for i, hs := range states {
		if hs.status == nil {
			if hs.member {
				errs = append(errs, cli.Hint(fmt.Errorf("meshd does not answer on %s: %w", hs.host.Name, hs.err),
					"on "+hs.host.Name+": journalctl -u meshd -n 20"))
			}
			continue
		}
		for _, other := range states[i+1:] {
			bothGateways := !hs.member && !other.member
			if other.status == nil || bothGateways {
				continue
			}
			if hs.reaches(other) && other.reaches(hs) {
				continue
			}
			errs = append(errs, cli.Hint(fmt.Errorf("%s and %s do not reach each other on UDP port %d", hs.host.Name, other.host.Name, meshPort),
				fmt.Sprintf("allow inbound UDP port %d on one of them, also in its provider's firewall; then, on %s: meshd ping %s",
					meshPort, hs.host.Name, other.status.Self.Gateway)))
		}
	}
	return errors.Join(errs...)
}

// reaches reports whether this host's meshd lists the other host as a peer that is up. Both hosts must have a status.
func (hs *hostState) reaches(other *hostState) bool {
	name := other.status.Self.Gateway
	return slices.ContainsFunc(hs.status.Peers, func(p meshstatus.Peer) bool { return p.Gateway == name && p.State == "up" })
}
