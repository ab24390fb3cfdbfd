package core

import (
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/membership"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/failover"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// The conditions that a caller may want to branch on. Test with errors.Is.
var (
	// ErrClosed says that the Mesh was closed. It is also net.ErrClosed.
	ErrClosed = loop.ErrClosed

	// ErrNoState says that the store holds no gateway yet, or an ephemeral one that has expired: Init or Join come first.
	ErrNoState = state.ErrEmpty

	// ErrEphemeralEnded says that an ephemeral member has stopped by itself, because its certificate has expired
	// without renewal or was revoked. Mesh.Wait, Mesh.Close and later dials return it. To go on, join again;
	// package meshnet does that by itself.
	ErrEphemeralEnded = membership.ErrEphemeralEnded

	// ErrStateExists says that the store holds a gateway already.
	ErrStateExists = state.ErrExists

	// ErrStateInUse says that another process has locked the store.
	ErrStateInUse = errors.New("state is in use by another process")

	// ErrStateCorrupt says that a stored file differs from what was written.
	ErrStateCorrupt = state.ErrCorrupt

	// ErrStateExposed says that other users may read a key file.
	ErrStateExposed = errors.New("key file is readable by others")

	// ErrNoPath says that no path to a gateway is validated at present.
	ErrNoPath = peers.ErrNoPath

	// ErrUnknownGateway says that no record matches a name, site or ID.
	ErrUnknownGateway = peers.ErrUnknownGateway

	// ErrNoStandby is returned by Mesh.SetDrained if no other gateway can take over.
	ErrNoStandby = failover.ErrNoStandby

	// ErrUnsupported says that this host or build cannot do what was requested. It also matches errors.ErrUnsupported.
	ErrUnsupported = router.ErrUnsupported
)

// errIfClosed returns nil while the mesh runs. Afterwards it returns ErrClosed, with the cause if the mesh has ended by itself.
func (m *Mesh) errIfClosed() error {
	err := loop.Closed(m.stopped)
	if err != nil && m.err != nil {
		return fmt.Errorf("%w: %w", err, m.err)
	}
	return err
}
