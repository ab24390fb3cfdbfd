package mesh

import (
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

// These files are in meshd's state directory, so that a reset removes them with the keys.
const (
	// recoveryOutput holds the output of meshd recover, with the next recovery secret, until the workstation has stored that secret.
	recoveryOutput = meshState + "/kubeinit-recovery"
	// rootCreated marks a host on which kubeinit has replaced the root CA.
	rootCreated = meshState + "/kubeinit-root-ca"
)

// NewRootHost returns the host that must create a new root CA, because kubeinit's own mesh lacks an issuer and has lost the
// key that appoints issuers. The result is empty unless that loss is proven. A control plane is preferred.
func (s State) NewRootHost() string {
	issuers := s.Issuers()
	if s.Name() == "" || len(issuers) >= min(2, len(s.inv.Members())) || checkSameMesh(s.looks) != nil {
		return ""
	}
	// Without an issuer no control plane can join, so a restore cannot wait for a worker. That worker follows the new root CA.
	urgent := s.restoring && len(issuers) == 0
	if !urgent && slices.ContainsFunc(s.inv.Members(), s.mayHideRoot) {
		return ""
	}
	if len(issuers) > 0 && s.inv.Host(issuers[0]) == nil {
		return "" // that gateway may have the key
	}
	var best *inventory.Host
	for _, l := range s.looks {
		switch {
		case l.root, l.begun, l.err != nil:
			return ""
		case l.hadRoot && l.issuer:
			return "" // the administrator has moved the key offline
		case l.mesh == nil || l.mesh.Self.Excluded != "":
		case best == nil || l.host.IsControlPlane() && !best.IsControlPlane():
			best = l.host
		}
	}
	if best == nil {
		return ""
	}
	return best.Name
}

// mayHideRoot reports whether a host that was not inspected may have the root CA key. Only an issuer has that key, so the
// other members can prove that a host lacks the key.
func (s State) mayHideRoot(h *inventory.Host) bool {
	if slices.ContainsFunc(s.looks, func(l *hostState) bool { return l.host.Name == h.Name }) {
		return false
	}
	known := false
	for _, l := range s.running() {
		if slices.Contains(l.mesh.Self.Issuers, h.Name) {
			return true
		}
		known = known || slices.ContainsFunc(l.mesh.Peers, func(p meshstatus.Peer) bool { return p.Gateway == h.Name })
	}
	return !known
}

// recoverScript appends to the output of earlier attempts, any of which may have taken effect.
const recoverScript = `umask 077; meshd recover --yes >>` + recoveryOutput + ` && : >` + rootCreated

// Recover creates a new root CA on a host, which becomes the only issuer. It tries the secrets from the last to the first.
// The next secret stays on the host until CollectSecrets runs.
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

// CollectSecrets passes the secrets that Recover has left on the hosts to store, and then deletes them from the hosts.
func (s State) CollectSecrets(ctx context.Context, store func(mesh, secret string) error) error {
	if s.Name() == "" || checkSameMesh(s.looks) != nil {
		return nil
	}
	for _, l := range s.running() {
		h := s.hosts[l.host.Name]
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
