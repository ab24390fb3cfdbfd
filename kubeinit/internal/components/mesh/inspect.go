package mesh

import (
	"context"
	"slices"
	"strings"
	"sync"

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
	appointed   bool               // kubeinit has made the host an issuer
	dismissed   bool               // kubeinit has withdrawn the role that it gave, and has deleted the keys
	founding    bool               // kubeinit has begun to found a mesh on the host, and has not finished; see meshFounded
	hasAddress  bool               // the host's NodeIP is on one of its interfaces
	status      *meshstatus.Status // the answer of meshd status; nil if meshd was not asked or did not answer
	err         error              // why the inspection has failed
}

// inspectScript prints a member's state without using meshd: one word for each fact that holds. inspect maps the words to
// the fields of hostState.
const inspectScript = `state=$1 address=$2 founded=$3
[ -e "$founded" ] && echo begun
[ -e "$state/certificate" ] && echo state
[ -e "$state/issuer.key" ] && echo issuer
[ -e "$state/authority.key" ] && echo root
{ [ -e ` + rootCreated + ` ] || grep -qsF '` + foundation + `' ` + journal.File + `; } && echo had-root
grep -qsF '` + appointmentTitle + `' ` + journal.File + ` && echo appointed
[ -e ` + dismissedMark + ` ] && echo dismissed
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
		hs.appointed = slices.Contains(words, "appointed")
		hs.dismissed = slices.Contains(words, "dismissed")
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

// isWorkingMember reports whether the host is a member whose meshd answers, and which the mesh has not excluded.
func (hs *hostState) isWorkingMember() bool {
	return hs.member && hs.status != nil && hs.status.Self.Excluded == ""
}

// reaches reports whether this host's meshd lists the other host as a peer that is up. Both hosts must have a status.
func (hs *hostState) reaches(other *hostState) bool {
	name := other.status.Self.Gateway
	return slices.ContainsFunc(hs.status.Peers, func(p meshstatus.Peer) bool { return p.Gateway == name && p.State == "up" })
}
