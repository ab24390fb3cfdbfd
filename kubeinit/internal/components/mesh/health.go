package mesh

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// State is the mesh as the reachable hosts report it. It is empty if the inventory has no members.
//
// The health of a mesh depends on its issuers. They renew the certificates of all hosts, so a mesh without a running issuer
// works only until those certificates expire.
type State struct {
	inv   *inventory.Inventory
	hosts map[string]host.Host
	seen  []*hostState // the connected gateways and members
	// restoring is set by ForRestore. The hosts that were not inspected are then workers, and the restore must succeed without them.
	restoring bool
}

// Inspect reads the state of the mesh, and changes nothing.
func Inspect(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) State {
	s := State{inv: inv, hosts: hosts}
	if len(inv.Members()) > 0 {
		s.seen = inspectAll(ctx, inv, hosts)
	}
	return s
}

// ForRestore returns the state for a restore that rebuilds all control planes. Such a run cannot use an issuer that
// kubeinit does not reach, so Issuers leaves out such members, and NewRootHost does not wait for them.
func (s State) ForRestore() State {
	s.restoring = true
	return s
}

// running returns the hosts whose meshd answers.
func (s State) running() []*hostState {
	return slices.DeleteFunc(slices.Clone(s.seen), func(hs *hostState) bool { return hs.status == nil })
}

// Name returns "CLUSTER-ID" for a mesh that kubeinit has founded, where ID is the start of the mesh's ID. The recovery secret
// is stored under this name (Config.Recovery). The result is empty for any other mesh, and if no meshd answers.
func (s State) Name() string {
	running := s.running()
	if len(running) == 0 || hasGateways(s.inv) || running[0].status.Mesh.Name != s.inv.Cluster.Name {
		return ""
	}
	return fmt.Sprintf("%s-%.16s", s.inv.Cluster.Name, running[0].status.Mesh.ID)
}

// Issuers returns the sorted names of the running issuers. An issuer that kubeinit could not inspect counts if another
// host reports it as up.
func (s State) Issuers() []string {
	running := s.running()
	var names []string
	for _, hs := range running {
		// Excluded gives the reason why a host is out of the mesh, and is empty for a working host.
		if hs.issuer && hs.status.Self.Excluded == "" {
			names = append(names, hs.status.Self.Gateway)
		}
		for _, p := range hs.status.Peers {
			inspected := slices.ContainsFunc(s.seen, func(o *hostState) bool { return o.host.Name == p.Gateway && o.err == nil })
			unusableInRestore := s.restoring && isMember(s.inv, s.inv.Host(p.Gateway))
			isRunningIssuer := p.State == "up" && slices.Contains(hs.status.Self.Issuers, p.Gateway)
			if isRunningIssuer && !inspected && !unusableInRestore {
				names = append(names, p.Gateway)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Expiry returns the earliest expiry among the mesh certificates of the hosts, or zero if no meshd answers.
func (s State) Expiry() time.Time {
	var first time.Time
	for _, hs := range s.running() {
		if first.IsZero() || hs.status.Self.NotAfter.Before(first) {
			first = hs.status.Self.NotAfter
		}
	}
	return first
}

// Problem is a finding about the mesh.
type Problem struct {
	ID        check.Check
	Text, Fix string
	Host      string // empty for the whole mesh
	Error     bool   // otherwise the problem is a warning
}

// expiryNotice is the remaining lifetime at which a certificate is an error. meshd renews much earlier (docs/trust.md).
const expiryNotice = 10 * 24 * time.Hour

// Problems returns IssuerProblems, and the problems of each member.
func (s State) Problems(now time.Time) []Problem {
	problems := s.IssuerProblems()
	for _, name := range s.WorkerIssuers() {
		problems = append(problems, Problem{ID: check.MeshIssuer, Host: name,
			Text: "the worker " + name + " is an issuer of the mesh, and so can admit and revoke any member",
			Fix:  "kubeinit apply -f FILE, with " + s.Name() + ".recovery beside the inventory, when " + DismissalNeeds})
	}
	for _, hs := range s.running() {
		if !hs.member {
			continue
		}
		name := hs.host.Name
		doctor := "on " + name + ": meshd doctor"
		switch self := hs.status.Self; {
		case self.Excluded != "":
			problems = append(problems, Problem{ID: check.MeshCertificate, Host: name, Error: true,
				Text: name + " is no longer a member of the mesh: " + self.Excluded,
				Fix:  "kubeinit reset -f FILE " + name + ", then kubeinit apply -f FILE"})
		case self.NotAfter.Sub(now) < expiryNotice:
			problems = append(problems, Problem{ID: check.MeshCertificate, Host: name, Error: true,
				Text: "the mesh certificate of " + name + " was not renewed, and is valid until " + self.NotAfter.UTC().Format(time.DateOnly), Fix: doctor})
		}
		for _, text := range hs.status.Warnings {
			problems = append(problems, Problem{ID: check.MeshWarning, Host: name, Text: "meshd on " + name + ": " + text, Fix: doctor})
		}
	}
	return problems
}

// IssuerProblems returns an error if no issuer runs, and a warning if kubeinit's own mesh depends on a single issuer or site.
func (s State) IssuerProblems() []Problem {
	p := Problem{ID: check.MeshIssuer, Fix: "start meshd on an issuer that is down"}
	foundedByKubeinit := s.Name() != ""
	if foundedByKubeinit {
		p.Fix += "; or run kubeinit apply, which needs " + s.Name() + ".recovery beside the inventory if the root CA key is lost"
	}
	switch issuers := s.Issuers(); {
	case len(issuers) == 0 && len(s.running()) > 0:
		p.Error = true
		p.Text = "the certificates of the mesh start to expire on " + s.Expiry().UTC().Format(time.DateOnly) + ", and no issuer renews them"
		allMembersInspected := len(s.seen) == len(s.inv.Members())
		if foundedByKubeinit && allMembersInspected {
			p.Fix += "; without that file, " + refoundHint(s.seen)
		}
	case len(issuers) == 1 && len(issuerHosts(s.inv)) > 1 && foundedByKubeinit:
		p.Text = issuers[0] + " is the only running issuer of the mesh"
	default:
		return s.singleSiteProblems()
	}
	return []Problem{p}
}

// singleSiteProblems warns if all issuers of kubeinit's own mesh are in one site, although another site has a control plane.
func (s State) singleSiteProblems() []Problem {
	issuers := s.Issuers()
	if s.Name() == "" || len(issuers) == 0 || s.inv.Host(issuers[0]) == nil {
		return nil
	}
	site := s.inv.Host(issuers[0]).Site
	elsewhere := func(name string) bool { return s.inv.Host(name) == nil || s.inv.Host(name).Site != site }
	// candidate is the index of the first control plane in another site, which the fix proposes as an issuer.
	candidate := slices.IndexFunc(issuerHosts(s.inv), func(h *inventory.Host) bool { return h.Site != site })
	if candidate < 0 || slices.ContainsFunc(issuers, elsewhere) {
		return nil
	}
	return []Problem{{
		ID:   check.MeshIssuer,
		Text: "all running issuers of the mesh are in site " + site,
		Fix:  "on the host with the root CA key: meshd issuer add " + issuerHosts(s.inv)[candidate].Name + "   # or another host that you trust",
	}}
}

// Losses describes, for the user, the memberships and the keys that are lost if the named hosts are reset.
func (s State) Losses(names []string) []string {
	var losses []string
	for _, name := range names {
		if isMember(s.inv, s.inv.Host(name)) {
			losses = append(losses, "the membership of "+name+" in the mesh")
		}
	}
	issuerStays := slices.ContainsFunc(s.Issuers(), func(name string) bool { return !slices.Contains(names, name) })
	for _, hs := range s.seen {
		if !hs.member || !slices.Contains(names, hs.host.Name) {
			continue
		}
		if hs.hasRootKey {
			losses = append(losses, "the root CA key of the mesh on "+hs.host.Name+"; a new issuer then needs the recovery secret")
		}
		if hs.issuer {
			loss := "the issuer's key on " + hs.host.Name
			if !issuerStays {
				loss += "; no other issuer renews the certificates of the mesh"
			}
			losses = append(losses, loss)
		}
	}
	return losses
}
