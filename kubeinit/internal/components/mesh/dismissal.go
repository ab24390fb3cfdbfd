package mesh

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh/meshstatus"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// An issuer can admit and revoke any member, so only control planes may be issuers. kubeinit has still given that role to
// workers in two ways: earlier releases appointed one, and a restore without any issuer must create the root CA on a worker
// before a control plane can join. Only a new root CA withdraws the role. meshd keeps the replaced keys, which stay valid for
// 31 days, so DeleteWorkerKeys follows.

// dismissedMark says that the role which kubeinit gave to the host has ended. A later role is the choice of an administrator.
const dismissedMark = meshState + "/kubeinit-former-issuer"

// DismissalNeeds says when a new root CA can withdraw the role of WorkerIssuers; see hostForDismissal.
const DismissalNeeds = "all issuers are running hosts of the inventory, you have appointed no worker yourself, " +
	"the root CA key is not offline, and a control plane knows all members"

// isWorkerWithOurKeys reports whether the host is a worker to which kubeinit has given the keys of an issuer.
func (hs *hostState) isWorkerWithOurKeys() bool {
	fromKubeinit := hs.appointed || hs.createdRoot
	return !hs.host.IsControlPlane() && fromKubeinit && !hs.dismissed
}

// WorkerIssuers returns the workers that are issuers because of kubeinit, in a mesh that kubeinit has founded.
func (s State) WorkerIssuers() (names []string) {
	if s.Name() == "" || len(issuerHosts(s.inv)) == 0 {
		return nil
	}
	for _, hs := range s.running() {
		if hs.issuer && hs.isWorkerWithOurKeys() {
			names = append(names, hs.host.Name)
		}
	}
	return names
}

// hostForDismissal returns the control plane whose new root CA withdraws the role of WorkerIssuers. It returns "" if that root CA
// might cost a member its membership, or undo the choice of an administrator.
func (s State) hostForDismissal() string {
	workers := s.WorkerIssuers()
	if len(workers) == 0 || checkSameMesh(s.seen) != nil || s.rootKeyMayBeElsewhere() {
		return ""
	}
	isUnknown := func(issuer string) bool { return s.workingMember(issuer) == nil }
	for _, hs := range s.running() {
		isChosenWorker := hs.issuer && !hs.host.IsControlPlane() && !hs.isWorkerWithOurKeys()
		if isChosenWorker || slices.ContainsFunc(hs.status.Self.Issuers, isUnknown) {
			return ""
		}
	}
	name := ""
	for _, hs := range s.running() {
		isFit := hs.host.IsControlPlane() && hs.isWorkingMember() && hs.knowsPeersOf(s.workingMember(workers[0]))
		if isFit && (name == "" || hs.hasRootKey) {
			name = hs.host.Name
		}
	}
	return name
}

// rootKeyMayBeElsewhere reports whether the root CA key may be offline, or on a host whose state is unknown.
func (s State) rootKeyMayBeElsewhere() bool {
	if slices.ContainsFunc(s.running(), func(hs *hostState) bool { return hs.issuer && hs.hasRootKey }) {
		return false
	}
	return slices.ContainsFunc(s.inv.Members(), s.mayHideRoot) || slices.ContainsFunc(s.seen, func(hs *hostState) bool {
		hasExportedKey := hs.createdRoot && hs.issuer
		return hasExportedKey || hs.founding || hs.err != nil
	})
}

// workingMember returns the named host if it is a working member, and otherwise nil.
func (s State) workingMember(name string) *hostState {
	at := slices.IndexFunc(s.seen, func(hs *hostState) bool { return hs.host.Name == name && hs.isWorkingMember() })
	if at < 0 {
		return nil
	}
	return s.seen[at]
}

// knowsPeersOf reports whether this host knows each member that another host knows, also the members that are down. A new root CA
// keeps only the members that its host knows, and a host that has just joined may lack some. The result is false if other is nil.
func (hs *hostState) knowsPeersOf(other *hostState) bool {
	if other == nil {
		return false
	}
	known := map[string]bool{hs.status.Self.Gateway: true}
	for _, p := range hs.status.Peers {
		known[p.Gateway] = true
	}
	return !slices.ContainsFunc(other.status.Peers, func(p meshstatus.Peer) bool { return !known[p.Gateway] && p.State != "revoked" })
}

// deleteKeysScript deletes the delegation after its key, because meshd does not start with only the key.
const deleteKeysScript = `cd ` + meshState + ` && rm -f authority.key issuer.key issuer.delegation ` + rootCreated +
	` && : >` + dismissedMark

// DeleteWorkerKeys deletes the replaced keys of the workers that were WorkerIssuers. It does nothing unless a control plane
// is an issuer and has the root CA key, so it never deletes the only copy of a current key.
func (s State) DeleteWorkerKeys(ctx context.Context) error {
	hasRoot := func(hs *hostState) bool { return hs.host.IsControlPlane() && hs.issuer && hs.hasRootKey }
	if s.Name() == "" || checkSameMesh(s.seen) != nil || !slices.ContainsFunc(s.running(), hasRoot) {
		return nil
	}
	var errs []error
	for _, hs := range s.running() {
		roleHasEnded := hs.isWorkingMember() && !hs.issuer
		if !roleHasEnded || !hs.isWorkerWithOurKeys() {
			continue
		}
		command := host.Command{Args: []string{"sh", "-c", deleteKeysScript, "kubeinit-delete-keys"}}
		if _, err := s.hosts[hs.host.Name].Run(ctx, command); err != nil {
			errs = append(errs, fmt.Errorf("delete the former issuer's keys on %s: %w", hs.host.Name, err))
		}
	}
	return errors.Join(errs...)
}
