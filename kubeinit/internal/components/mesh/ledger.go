package mesh

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// ledgerEntry is a member or a ticket, as meshd lists them.
type ledgerEntry struct {
	ID, Gateway, Site string
	Prefixes          []netip.Prefix
	Expiry, Used      time.Time
}

// ledger is the output of meshd grants and meshd tickets.
type ledger struct{ Members, Tickets []ledgerEntry }

// readLedger runs a listing command on an issuer: "grants" fills in Members, and "tickets" fills in Tickets.
func readLedger(ctx context.Context, issuer host.Host, command string) (l ledger, err error) {
	out, err := issuer.Run(ctx, host.Command{Args: []string{"meshd", command, "--json"}, Limit: 8 << 20})
	if err != nil {
		return l, err
	}
	if err := json.Unmarshal([]byte(out.Stdout), &l); err != nil {
		return l, fmt.Errorf("%s: meshd %s: %w", issuer.Name(), command, err)
	}
	return l, nil
}

// hasHost reports whether the ledger has a member with both the name and the address of a host.
func (l ledger) hasHost(h *inventory.Host) bool {
	return slices.ContainsFunc(l.Members, func(m ledgerEntry) bool {
		return m.Gateway == h.Name && m.Site == h.Name && slices.Contains(m.Prefixes, hostPrefix(h.NodeIP))
	})
}
