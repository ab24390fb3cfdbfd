package meshnet

import (
	"context"
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/overlay"
)

// Found creates a mesh if there is no state yet, and starts its first gateway, which is the mesh's issuer. req needs
// Mesh and Site. Other programs join with a ticket from [overlay.Mesh.Ticket], and must be able to reach this gateway's
// UDP port, Config.Overlay.Port. Behind a NAT, also set Config.Overlay.Endpoints or EndpointNames, or the tickets have
// only private addresses. Without Config.Dir and a store, the state is kept in memory and is lost at Close.
//
// recovery is the only thing that can replace a lost root CA key, and is stored nowhere. Only the call that creates the
// mesh returns it, also together with an error; otherwise its Reveal method returns "".
//
// Errors are those of [Start]: [ErrStateExists] if the state has another mesh name or site.
func Found(ctx context.Context, cfg Config, req overlay.InitRequest) (_ *Gateway, recovery overlay.Secret, _ error) {
	if cfg.Ticket != "" {
		return nil, recovery, errors.New("meshnet: Found takes no Config.Ticket; to join a mesh, call Start")
	}
	if req.Mesh == "" || req.Site == "" {
		return nil, recovery, errors.New("meshnet: Found needs the names of the mesh and of its first site; set InitRequest.Mesh and Site")
	}
	c, err := cfg.overlay()
	if err != nil {
		return nil, recovery, err
	}
	if c.Store == nil {
		c.Store = new(overlay.MemStore)
	}
	if err := c.Validate(); err != nil {
		return nil, recovery, err
	}
	if req.Now == nil {
		req.Now = c.Now
	}
	created, err := overlay.Init(c.Store, req)
	if err != nil && !errors.Is(err, overlay.ErrStateExists) {
		return nil, created.Recovery, err
	}
	g, err := Start(ctx, Config{Overlay: c})
	if err != nil {
		return nil, created.Recovery, err
	}
	if s := g.Mesh().Status(); s.Mesh.Name != req.Mesh || s.Self.Site != req.Site {
		err = fmt.Errorf("meshnet: the state is that of site %s in mesh %s; use an empty directory: %w", s.Self.Site, s.Mesh.Name, overlay.ErrStateExists)
		return nil, created.Recovery, errors.Join(err, g.Close())
	}
	return g, created.Recovery, nil
}
