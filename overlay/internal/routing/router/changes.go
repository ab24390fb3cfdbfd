package router

import (
	"net/netip"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// settledFor is how long Apply relies on the kernel's notifications. It covers the passes of one event. A later pass compares
// the whole host again, because the kernel does not announce the change of every sysctl.
const settledFor = 3 * time.Second

// guardSettledFor is settledFor for the uplinks' guard. That needs no sysctl, and only a change of its own table goes unnoticed.
const guardSettledFor = 10 * time.Minute

// hostPlan has the addresses, routes and sysctls that a State needs, and the further inputs of the checks.
type hostPlan struct {
	site      site.Model
	announced []netip.Prefix
	desired   hostnet.Desired
	exit      hostnet.Exit
	egress    fw.Egress
}

// hostChanges lets Apply skip a host that has not changed. Most passes are caused by a record or a path that changes no route.
// Only note is safe for concurrent use.
type hostChanges struct {
	watched atomic.Bool // the kernel's notifications arrive
	changed atomic.Bool // a notification has arrived since the last call of begin

	plan *hostPlan // what the host is known to have, or nil
	at   time.Time // when plan was applied

	guard   *hostnet.UplinkGuard // what the host is known to have, or nil
	guardAt time.Time            // when guard was applied
}

// note records that the host may have changed.
func (c *hostChanges) note() { c.changed.Store(true) }

// begin starts an Apply, and reports whether the host may have changed since the last plan was applied.
func (c *hostChanges) begin() bool {
	if c.changed.Swap(false) || !c.watched.Load() {
		c.plan, c.guard = nil, nil
	}
	if time.Since(c.at) > settledFor {
		c.plan = nil
	}
	return c.plan == nil
}

// has reports whether the host is known to be as a plan says.
func (c *hostChanges) has(plan hostPlan) bool { return reflect.DeepEqual(c.plan, &plan) }

// applied records the result of applying a plan.
func (c *hostChanges) applied(plan hostPlan, err error) {
	c.plan, c.at = &plan, time.Now()
	if err != nil {
		c.plan = nil
	}
}
