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
	host    *inventory.Host
	member  bool // of sites without a gateway
	state   bool // it is in some mesh
	issuer  bool
	root    bool // it has the root CA key
	hadRoot bool // kubeinit has created a root CA on it
	begun   bool // it is founding a mesh
	placed  bool // it has its address
	mesh    *meshstatus.Status
	err     error // why mesh is unexpectedly nil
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

func (l *hostState) inspect(ctx context.Context, h host.Host) {
	if l.member {
		out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", inspectScript, "kubeinit-look", meshState, l.host.NodeIP.String(), meshFounded}})
		if err != nil {
			l.err = err
			return
		}
		said := strings.Fields(out.Stdout)
		l.state, l.issuer, l.placed = slices.Contains(said, "state"), slices.Contains(said, "issuer"), slices.Contains(said, "address")
		l.root = slices.Contains(said, "root")
		l.hadRoot = slices.Contains(said, "had-root")
		if l.begun = slices.Contains(said, "begun"); l.begun || !l.state {
			return
		}
	}
	s, err := readStatus(ctx, h)
	if err != nil {
		l.err = err
		return
	}
	l.mesh, l.state, l.issuer = &s, true, s.Self.Issuer
}

// Find determines which hosts of sites without a gateway are in the mesh, and which host
// issues tickets for the others. It returns nil if the inventory has no such site. The caller
// sets Program and Recovery. The errors name what keeps hosts from joining.
func Find(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (*Config, error) {
	if len(inv.Members()) == 0 {
		return nil, nil // there are none
	}
	looks := inspectAll(ctx, inv, hosts)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	for _, l := range looks {
		if l.member && !l.state && l.err != nil {
			return nil, l.err // the unreachable host may be the issuer
		}
	}
	if err := checkSameMesh(looks); err != nil {
		return nil, err
	}
	m := &Config{looks: looks}
	for _, l := range looks {
		if l.member && (l.mesh == nil || !l.placed) {
			m.Outside = append(m.Outside, l.host.Name)
		}
	}
	is := func(f func(*hostState) bool) int { return slices.IndexFunc(looks, f) }
	// Prefer a running issuer to a stopped one.
	at := is(func(l *hostState) bool { return l.issuer && l.mesh != nil })
	if at < 0 {
		at = is(func(l *hostState) bool { return l.issuer })
	}
	begun := is(func(l *hostState) bool { return l.begun })
	switch {
	case begun >= 0:
		m.Issuer, m.Founds = looks[begun].host.Name, true
	case at >= 0:
		m.Issuer = looks[at].host.Name
	case len(looks) > 0 && !hasGateways(inv) && is(func(l *hostState) bool { return l.state }) < 0:
		plane := is(func(l *hostState) bool { return l.host.IsControlPlane() })
		m.Issuer, m.Founds = looks[max(plane, 0)].host.Name, true
	case is(func(l *hostState) bool { return l.member && !l.state }) >= 0:
		return nil, noIssuer(inv, looks)
	}
	founder := ""
	if m.Founds {
		founder = m.Issuer
	}
	m.enrolments = newEnrolments(looks, hosts, founder)
	if at := is(func(l *hostState) bool { return l.root }); at >= 0 {
		m.Founder, m.SecondIssuer = looks[at].host.Name, secondIssuer(inv, looks, looks[at])
	}
	return m, nil
}

// inspectAll inspects gateways and members, in this order.
func inspectAll(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) []*hostState {
	var looks []*hostState
	for _, s := range inv.Sites {
		for _, name := range s.Gateways {
			if h := inv.Host(name); h != nil && s.Mesh == inventory.MeshMeshd {
				looks = append(looks, &hostState{host: h})
			}
		}
	}
	for _, h := range inv.Members() {
		looks = append(looks, &hostState{host: h, member: true})
	}
	looks = slices.DeleteFunc(looks, func(l *hostState) bool { return hosts[l.host.Name] == nil })
	var wg sync.WaitGroup
	for _, l := range looks {
		wg.Go(func() { l.inspect(ctx, hosts[l.host.Name]) })
	}
	wg.Wait()
	return looks
}

// checkSameMesh rejects hosts of different meshes. The first host that responds is the
// reference; gateways come before members.
func checkSameMesh(looks []*hostState) error {
	var first *hostState
	var errs []error
	for _, l := range looks {
		switch {
		case l.mesh == nil:
		case first == nil:
			first = l
		case l.mesh.Mesh.ID != first.mesh.Mesh.ID:
			fix := "on " + l.host.Name + ", if that mesh is no longer needed: systemctl disable --now meshd; mv " + meshState + " " + meshState + ".old"
			errs = append(errs, cli.Hint(fmt.Errorf("%s is a member of another mesh already: %s (%.10s), and %s is in %s (%.10s)",
				l.host.Name, l.mesh.Mesh.Name, l.mesh.Mesh.ID, first.host.Name, first.mesh.Mesh.Name, first.mesh.Mesh.ID), fix))
		}
	}
	return errors.Join(errs...)
}

// noIssuer explains why no host can join.
func noIssuer(inv *inventory.Inventory, looks []*hostState) error {
	var silent []string
	for _, l := range looks {
		if !l.member && l.mesh == nil {
			silent = append(silent, l.host.Name)
		}
	}
	if fix := refoundHint(looks); fix != "" && !hasGateways(inv) && len(looks) == len(inv.Members()) {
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
// if the mesh has gateways, since the issuer may be one outside the inventory.
func refoundHint(looks []*hostState) string {
	var names []string
	for _, l := range looks {
		if !l.member {
			return ""
		}
		if l.state {
			names = append(names, l.host.Name)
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

// Await waits until every member of the mesh reaches every other one and the gateways, so that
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

// unreachablePairs returns an error for each pair without a path, and each member whose meshd
// does not respond.
func unreachablePairs(looks []*hostState) error {
	var errs []error
	for i, l := range looks {
		if l.mesh == nil {
			if l.member {
				errs = append(errs, cli.Hint(fmt.Errorf("meshd does not answer on %s: %w", l.host.Name, l.err), "on "+l.host.Name+": journalctl -u meshd -n 20"))
			}
			continue
		}
		for _, o := range looks[i+1:] {
			if o.mesh == nil || !l.member && !o.member || l.reaches(o) && o.reaches(l) {
				continue
			}
			errs = append(errs, cli.Hint(fmt.Errorf("%s and %s do not reach each other on UDP port %d", l.host.Name, o.host.Name, meshPort),
				fmt.Sprintf("allow inbound UDP port %d on one of them, also in its provider's firewall; then, on %s: meshd ping %s", meshPort, l.host.Name, o.mesh.Self.Gateway)))
		}
	}
	return errors.Join(errs...)
}

func (l *hostState) reaches(o *hostState) bool {
	return slices.ContainsFunc(l.mesh.Peers, func(p meshstatus.Peer) bool { return p.Gateway == o.mesh.Self.Gateway && p.State == "up" })
}
