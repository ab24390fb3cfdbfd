package mesh

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// RevokeHosts revokes the members of hosts that were reset or are lost, which frees their names and addresses. It refuses a
// member that is still up. It does nothing if no host of the mesh is left.
func RevokeHosts(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, names []string) error {
	leaving := slices.DeleteFunc(slices.Clone(inv.Members()), func(h *inventory.Host) bool { return !slices.Contains(names, h.Name) })
	wholeMeshLeaves := len(leaving) == len(inv.Members()) && !hasGateways(inv)
	if len(leaving) == 0 || wholeMeshLeaves {
		return nil
	}
	return RevokeMembers(ctx, inv, hosts, leaving)
}

// RevokeMembers is RevokeHosts for hosts that the inventory need not list. A member must match both Name and NodeIP.
func RevokeMembers(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, leaving []*inventory.Host) error {
	running, err := FindIssuers(ctx, inv, hosts)
	if err != nil {
		return err
	}
	issuer := running[0]
	l, err := readLedger(ctx, issuer, "grants")
	if err != nil {
		return err
	}
	var errs []error
	for _, h := range leaving {
		if !l.hasHost(h) {
			continue
		}
		// checkNameFree waits until the member is down, and fails if it stays up.
		err := (&membership{host: h, issuer: issuer}).checkNameFree(ctx, time.Now().Add(downWait))
		if err == nil {
			err = revoke(ctx, inv, hosts, issuer, h.Name)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("revoke %s: %w", h.Name, err))
		}
	}
	return errors.Join(errs...)
}
