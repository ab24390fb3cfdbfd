package mesh

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Timeout and poll interval for members that have just joined. Reachable gateways connect
// within a second or two.
const (
	reachWait  = 45 * time.Second
	reachPause = 500 * time.Millisecond
)

// Await waits until every member of the mesh reaches every other member and the gateways, so that
// the following measurements do not include connection setup.
func Await(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) error {
	limited, cancel := context.WithTimeout(ctx, reachWait)
	defer cancel()
	var err error
	for range kube.Attempts(limited, reachPause) {
		err = unreachablePairs(inspectAll(limited, inv, hosts))
		if err == nil {
			return nil
		}
	}
	return errors.Join(context.Cause(ctx), err)
}

// unreachablePairs returns an error for each member whose meshd does not respond, and for each pair of hosts that lacks a path
// in either direction. It does not check pairs of two gateways.
func unreachablePairs(states []*hostState) error {
	var errs []error
	for i, hs := range states {
		if hs.status == nil {
			if hs.member {
				errs = append(errs, cli.Hint(fmt.Errorf("meshd does not answer on %s: %w", hs.host.Name, hs.err),
					"on "+hs.host.Name+": journalctl -u meshd -n 20"))
			}
			continue
		}
		for _, other := range states[i+1:] {
			bothGateways := !hs.member && !other.member
			if other.status == nil || bothGateways {
				continue
			}
			if hs.reaches(other) && other.reaches(hs) {
				continue
			}
			errs = append(errs, cli.Hint(fmt.Errorf("%s and %s do not reach each other on UDP port %d", hs.host.Name, other.host.Name, meshPort),
				fmt.Sprintf("allow inbound UDP port %d on one of them, also in its provider's firewall; then, on %s: meshd ping %s",
					meshPort, hs.host.Name, other.status.Self.Gateway)))
		}
	}
	return errors.Join(errs...)
}
