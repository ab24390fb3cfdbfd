// Package meshdtest gives simulations the verdict of meshd health, which is internal to meshd. It has no promise of stability.
package meshdtest

import (
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// Health returns what meshd health says on a gateway with a status.
func Health(s core.Status) (healthy bool, reason string) {
	verdict := ctl.Status{Status: s}.Health(nil)
	return verdict.Healthy, verdict.Reason
}
