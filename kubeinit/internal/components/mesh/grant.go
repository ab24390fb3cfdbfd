package mesh

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh/meshstatus"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// grant is the action that permits a gateway to announce a prefix, such as the pod range of its site. A grant is not rolled
// back: it changes no host, and a gateway without pods does not use the grant.
type grant struct {
	block    netip.Prefix
	gateways []host.Host // the hosts with meshd, among which Apply looks for an issuer
}

// String names the prefix.
func (g *grant) String() string { return "grant of " + g.block.String() }

// has reports whether the gateway may announce the block.
func (g *grant) has(s meshstatus.Status) bool { return covers(s.Self.Granted, g.block) }

// Observe asks meshd.
func (g *grant) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	s, err := readStatus(ctx, h)
	if err != nil || g.has(s) {
		return nil, err
	}
	return []phase.Change{{What: g.String(), To: s.Self.Gateway}}, nil
}

// Apply has the first running issuer grant the prefix. If no host is an issuer, the error has the command for the administrator.
func (g *grant) Apply(ctx context.Context, h host.Host, log func(string)) error {
	s, err := readStatus(ctx, h)
	if err != nil {
		return err
	}
	args := []string{"meshd", "grants", "add", s.Self.Gateway, g.block.String()}
	for _, other := range g.gateways {
		if issuer, err := readStatus(ctx, other); err != nil || !issuer.Self.Issuer {
			continue
		}
		_, err := other.Run(ctx, host.Command{Args: args, Output: log})
		return err
	}
	return cli.Hint(fmt.Errorf("%s: gateway %s may not announce %s, and no host of the inventory is an issuer", h.Name(), s.Self.Gateway, g.block),
		"on an issuer: "+host.Quote(args...))
}

// grantWait is how long a new certificate may take to arrive.
const grantWait = 30 * time.Second

// Verify waits until the gateway has received its new certificate, which has the prefix.
func (g *grant) Verify(ctx context.Context, h host.Host) error {
	ctx, cancel := context.WithTimeout(ctx, grantWait)
	defer cancel()
	var lastErr error
	for range kube.Attempts(ctx, time.Second) {
		s, err := readStatus(ctx, h)
		if err == nil && g.has(s) {
			return nil
		}
		lastErr = err
	}
	return errors.Join(fmt.Errorf("the new certificate did not arrive in %v", grantWait), lastErr)
}

// Undo does nothing.
func (*grant) Undo(context.Context, host.Host) error { return nil }

// memberGrant grants a member its own address. kubeinit's tickets include that address; a host that
// joined with another ticket may lack the grant.
type memberGrant struct{ grant }

// Observe reports no change for a host that has not joined yet.
func (g *memberGrant) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	if joined, err := fileExists(ctx, h, meshState+"/certificate"); err != nil || !joined {
		return nil, err
	}
	return g.grant.Observe(ctx, h)
}
