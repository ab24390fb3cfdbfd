package mesh

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh/meshstatus"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// If a mesh that kubeinit has founded loses its root CA key, or has WorkerIssuers, the caller replaces the root CA in three calls:
//
//  1. NewRootHost decides whether that is necessary, and chooses the host.
//  2. Recover runs meshd recover there with the recovery secret. meshd prints the secret for the next recovery.
//  3. CollectSecrets moves that next secret to the workstation. It also picks up the secret of an interrupted run.

// These files are in meshd's state directory, so that a reset removes them with the keys.
const (
	// recoveryOutput holds the output of meshd recover, with the next recovery secret, until the workstation has stored that secret.
	recoveryOutput = meshState + "/kubeinit-recovery"
	// rootCreated marks a host on which kubeinit has replaced the root CA.
	rootCreated = meshState + "/kubeinit-root-ca"
)

// NewRootHost returns the host that must create a new root CA for a mesh that kubeinit has founded, or "".
func (s State) NewRootHost() string { return cmp.Or(s.hostForLostRoot(), s.hostForDismissal()) }

// NewRootReason says why the mesh needs a new root CA, also if no host can create one now. It is empty if the mesh needs none.
func (s State) NewRootReason() string {
	if s.hostForLostRoot() != "" {
		return "the mesh lacks an issuer, and has lost its root CA key"
	}
	if workers := s.WorkerIssuers(); len(workers) > 0 {
		return "the worker " + workers[0] + " is an issuer of the mesh, and only a new root CA withdraws that role"
	}
	return ""
}

// hostForLostRoot returns a host if the mesh has too few running issuers, and has lost the root CA key, which appoints issuers.
// The result is "" unless that loss is proven. A control plane is preferred.
func (s State) hostForLostRoot() string {
	issuers := s.Issuers()
	enoughIssuers := len(issuers) >= min(2, len(issuerHosts(s.inv)))
	if s.Name() == "" || enoughIssuers || checkSameMesh(s.seen) != nil {
		return ""
	}
	// Without an issuer no control plane can join, so a restore cannot wait for an unreachable worker that may have the key.
	// That worker later follows the new root CA.
	urgent := s.restoring && len(issuers) == 0
	if !urgent && slices.ContainsFunc(s.inv.Members(), s.mayHideRoot) {
		return ""
	}
	if len(issuers) > 0 && s.inv.Host(issuers[0]) == nil {
		return "" // that issuer is not in the inventory, and may have the key
	}
	var best *inventory.Host
	for _, hs := range s.seen {
		switch {
		case hs.hasRootKey, hs.founding, hs.err != nil:
			return "" // the host has the key, or may have it
		case hs.createdRoot && hs.issuer:
			return "" // the root CA was created here and the host is still an issuer, so the administrator has moved the key offline
		case hs.status == nil || hs.status.Self.Excluded != "": // not a working member, and so not a candidate
		case best == nil, hs.host.IsControlPlane() && !best.IsControlPlane():
			best = hs.host
		}
	}
	if best == nil {
		return ""
	}
	return best.Name
}

// mayHideRoot reports whether h was not inspected, and may have the root CA key. Only an issuer can have that key.
// So h is ruled out if a running host knows h as a peer, and no running host lists h as an issuer.
func (s State) mayHideRoot(h *inventory.Host) bool {
	if slices.ContainsFunc(s.seen, func(hs *hostState) bool { return hs.host.Name == h.Name }) {
		return false
	}
	known := false // some running host knows h as a peer, and so knows whether h is an issuer
	for _, hs := range s.running() {
		if slices.Contains(hs.status.Self.Issuers, h.Name) {
			return true
		}
		known = known || slices.ContainsFunc(hs.status.Peers, func(p meshstatus.Peer) bool { return p.Gateway == h.Name })
	}
	return !known
}

// recoverScript runs meshd recover. It appends to the output of earlier attempts, because any of them may have taken effect.
const recoverScript = `umask 077; meshd recover --yes >>` + recoveryOutput + ` && rm -f ` + dismissedMark + ` && : >` + rootCreated

// Recover creates a new root CA on the named host, which becomes the only issuer, and waits until the hosts use that CA.
// It tries the secrets from the last to the first. The next recovery secret stays on the host until CollectSecrets runs.
func (s State) Recover(ctx context.Context, name string, secrets []string) error {
	err := errors.New("no recovery secret")
	for _, secret := range slices.Backward(secrets) {
		_, err = s.hosts[name].Run(ctx, host.Command{Args: []string{"sh", "-c", recoverScript, "kubeinit-recover"}, Stdin: strings.NewReader(secret + "\n")})
		if _, refused := errors.AsType[*host.ExitError](err); !refused {
			break
		}
	}
	if err != nil {
		return fmt.Errorf("replace the root CA of the mesh: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, reachWait)
	defer cancel()
	for range kube.Attempts(ctx, reachPause) {
		if slices.Equal(Inspect(ctx, s.inv, s.hosts).Issuers(), []string{name}) {
			return nil
		}
	}
	return fmt.Errorf("wait until the hosts use the new root CA of %s: %w", name, context.Cause(ctx))
}

// CollectSecrets calls store for each recovery secret that Recover has left on a host, and then deletes the secrets from that host.
func (s State) CollectSecrets(ctx context.Context, store func(mesh, secret string) error) error {
	if s.Name() == "" || checkSameMesh(s.seen) != nil {
		return nil
	}
	for _, hs := range s.running() {
		h := s.hosts[hs.host.Name]
		text, err := h.ReadFile(ctx, recoveryOutput)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		for _, match := range recoverySecret.FindAllSubmatch(text, -1) {
			if err := store(s.Name(), string(match[1])); err != nil {
				return fmt.Errorf("save the recovery secret of the mesh, which stays in %s on %s: %w", recoveryOutput, h.Name(), err)
			}
		}
		if err := h.Remove(ctx, recoveryOutput); err != nil {
			return err
		}
	}
	return nil
}
