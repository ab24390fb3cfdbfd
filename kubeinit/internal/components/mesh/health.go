package mesh

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// State is the mesh as the reachable hosts report it. It is empty if no site has mesh: node.
type State struct {
	inv   *inventory.Inventory
	hosts map[string]host.Host
	looks []*hostState
	// restoring says that the hosts that were not inspected are workers, without which a restore must succeed.
	restoring bool
}

// Inspect reads the state of the mesh, and changes nothing.
func Inspect(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) State {
	s := State{inv: inv, hosts: hosts}
	if len(inv.Members()) > 0 {
		s.looks = inspectAll(ctx, inv, hosts)
	}
	return s
}

// ForRestore returns the state for a run that rebuilds all control planes, and to which an unreachable issuer is of no use.
func (s State) ForRestore() State {
	s.restoring = true
	return s
}

// running returns the hosts whose meshd answers.
func (s State) running() []*hostState {
	return slices.DeleteFunc(slices.Clone(s.looks), func(l *hostState) bool { return l.mesh == nil })
}

// Name returns the name and the short ID of a mesh that kubeinit has founded, as Config.Recovery gets them. The result is
// empty for another mesh, and if no meshd answers.
func (s State) Name() string {
	running := s.running()
	if len(running) == 0 || hasGateways(s.inv) || running[0].mesh.Mesh.Name != s.inv.Cluster.Name {
		return ""
	}
	return fmt.Sprintf("%s-%.16s", s.inv.Cluster.Name, running[0].mesh.Mesh.ID)
}

// Issuers returns the issuers that run. For a gateway that kubeinit cannot ask, the status of its peers counts.
func (s State) Issuers() []string {
	running := s.running()
	var names []string
	for _, l := range running {
		if l.issuer && l.mesh.Self.Excluded == "" {
			names = append(names, l.mesh.Self.Gateway)
		}
		for _, p := range l.mesh.Peers {
			asked := slices.ContainsFunc(s.looks, func(o *hostState) bool { return o.host.Name == p.Gateway && o.err == nil })
			useless := s.restoring && isMember(s.inv, s.inv.Host(p.Gateway))
			if !asked && !useless && p.State == "up" && slices.Contains(l.mesh.Self.Issuers, p.Gateway) {
				names = append(names, p.Gateway)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Expiry returns when the first certificate of a host expires; zero if no meshd answers.
func (s State) Expiry() time.Time {
	var first time.Time
	for _, l := range s.running() {
		if first.IsZero() || l.mesh.Self.NotAfter.Before(first) {
			first = l.mesh.Self.NotAfter
		}
	}
	return first
}

// Problem is a finding about the mesh.
type Problem struct {
	ID, Text, Fix string
	Host          string // empty for the whole mesh
	Error         bool   // otherwise the problem is a warning
}

// expiryNotice is the remaining lifetime at which the renewal of a certificate has failed for five days (docs/trust.md).
const expiryNotice = 10 * 24 * time.Hour

// Problems returns IssuerProblems, and the problems of each member.
func (s State) Problems(now time.Time) []Problem {
	problems := s.IssuerProblems()
	for _, l := range s.running() {
		if !l.member {
			continue
		}
		name := l.host.Name
		doctor := "on " + name + ": meshd doctor"
		switch self := l.mesh.Self; {
		case self.Excluded != "":
			problems = append(problems, Problem{ID: "mesh-certificate", Host: name, Error: true,
				Text: name + " is no longer a member of the mesh: " + self.Excluded, Fix: "kubeinit reset " + name + ", then kubeinit apply"})
		case self.NotAfter.Sub(now) < expiryNotice:
			problems = append(problems, Problem{ID: "mesh-certificate", Host: name, Error: true,
				Text: "the mesh certificate of " + name + " was not renewed, and is valid until " + self.NotAfter.UTC().Format(time.DateOnly), Fix: doctor})
		}
		for _, text := range l.mesh.Warnings {
			problems = append(problems, Problem{ID: "mesh-warning", Host: name, Text: "meshd on " + name + ": " + text, Fix: doctor})
		}
	}
	return problems
}

// IssuerProblems returns an error if no issuer runs, and a warning if kubeinit's own mesh depends on a single issuer or site.
func (s State) IssuerProblems() []Problem {
	p := Problem{ID: "mesh-issuer", Fix: "start meshd on an issuer that is down"}
	if s.Name() != "" {
		p.Fix += "; or run kubeinit apply, which needs " + s.Name() + ".recovery beside the inventory if the root CA key is lost"
	}
	switch issuers := s.Issuers(); {
	case len(issuers) == 0 && len(s.running()) > 0:
		p.Error = true
		p.Text = "the certificates of the mesh start to expire on " + s.Expiry().UTC().Format(time.DateOnly) + ", and no issuer renews them"
		if s.Name() != "" && len(s.looks) == len(s.inv.Members()) {
			p.Fix += "; without that file, " + refoundHint(s.looks)
		}
	case len(issuers) == 1 && len(s.inv.Members()) > 1 && s.Name() != "":
		p.Text = issuers[0] + " is the only running issuer of the mesh"
	default:
		return s.sharedSite()
	}
	return []Problem{p}
}

// sharedSite warns if all issuers of kubeinit's own mesh are in one site, although the mesh has another site.
func (s State) sharedSite() []Problem {
	issuers := s.Issuers()
	if s.Name() == "" || len(issuers) == 0 || s.inv.Host(issuers[0]) == nil {
		return nil
	}
	site := s.inv.Host(issuers[0]).Site
	elsewhere := func(name string) bool { return s.inv.Host(name) == nil || s.inv.Host(name).Site != site }
	at := slices.IndexFunc(s.inv.Members(), func(h *inventory.Host) bool { return h.Site != site })
	if at < 0 || slices.ContainsFunc(issuers, elsewhere) {
		return nil
	}
	return []Problem{{
		ID:   "mesh-issuer",
		Text: "all running issuers of the mesh are in site " + site,
		Fix:  "on the host with the root CA key: meshd issuer add " + s.inv.Members()[at].Name + "   # or another host that you trust",
	}}
}

// Losses returns what the mesh loses with the named hosts.
func (s State) Losses(names []string) []string {
	var losses []string
	for _, name := range names {
		if isMember(s.inv, s.inv.Host(name)) {
			losses = append(losses, "the membership of "+name+" in the mesh")
		}
	}
	issuerStays := slices.ContainsFunc(s.Issuers(), func(name string) bool { return !slices.Contains(names, name) })
	for _, l := range s.looks {
		if !l.member || !slices.Contains(names, l.host.Name) {
			continue
		}
		if l.root {
			losses = append(losses, "the root CA key of the mesh on "+l.host.Name+"; a new issuer then needs the recovery secret")
		}
		if l.issuer {
			loss := "the issuer's key on " + l.host.Name
			if !issuerStays {
				loss += "; no other issuer renews the certificates of the mesh"
			}
			losses = append(losses, loss)
		}
	}
	return losses
}
