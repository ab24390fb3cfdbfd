package controller

import (
	"context"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"github.com/planetmesh/planetmesh/testbed/agent/kube"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// The controller collects the real RTTs between the cluster's nodes through two ConfigMaps. It publishes the addresses of
// the nodes, which the agents then probe. From the agents' reports, it publishes the RTTs.

// publishPause bounds the writes of a ConfigMap while many agents start.
const publishPause = 2 * time.Second

// publish keeps a ConfigMap equal to a function of the running agents, until ctx ends. It writes only differences.
func publish[T any](ctx context.Context, c *Controller, name string, content func(map[string]agent) T) error {
	target := kube.Target{Resource: kube.ConfigMaps, Namespace: planetapi.Namespace, Name: name}
	stored, err := kube.WatchTarget[planetapi.ConfigMap](ctx, c.client, target, func(string) {}) // the loop polls the cache
	if err != nil {
		return err
	}
	for tick := time.Tick(publishPause); ctx.Err() == nil; <-tick {
		agents := runningAgents(c.pods.In(planetapi.Namespace), c.leases.All())
		text, _ := json.Marshal(content(agents)) // the types of the content always have an encoding
		var want planetapi.ConfigMap
		want.Data.JSON = string(text)
		if have := stored.All(); len(have) == 1 && *have[0] != want {
			if err := kube.Patch(ctx, c.client, target, types.MergePatchType, want); err != nil && ctx.Err() == nil {
				c.log.Error("cannot write a ConfigMap; trying again", "error", err)
			}
		}
	}
	return nil
}

// nodeAddresses returns the addresses that agents probe, sorted.
func nodeAddresses(agents map[string]agent) (addresses []netip.Addr) {
	for _, a := range agents {
		if address, err := netip.ParseAddr(a.nodeAddress); err == nil {
			addresses = append(addresses, address)
		}
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	return addresses
}

// nodeRTTs condenses the agents' measurements into groups of nodes that are close to each other, and the RTTs between
// those groups. It leaves out the nodes whose agents have measured nothing.
func nodeRTTs(agents map[string]agent) (m planetapi.NodeRTTs) {
	addresses := make(map[string]netip.Addr)
	for name, a := range agents {
		if address, err := netip.ParseAddr(a.nodeAddress); err == nil && len(a.RTTs) > 0 {
			addresses[name] = address
		}
	}
	// rtt returns the RTT between two nodes, or 0 unless both agents have measured it. The higher measurement counts,
	// so that a server that another person has lent to the cluster cannot claim to be close.
	rtt := func(a, b string) time.Duration {
		if there, back := agents[a].RTTs[addresses[b]], agents[b].RTTs[addresses[a]]; min(there, back) > 0 {
			return max(there, back)
		}
		return 0
	}
	// Two nodes are close if their RTT is known, and is within the tolerance for a target of zero.
	isCloseToAll := func(name string, group []string) bool {
		for _, other := range group {
			if d := rtt(name, other); d == 0 || d > planetapi.Tolerance(0) {
				return false
			}
		}
		return true
	}
	// Each node joins the first group whose nodes are all close to it, or else starts a new group.
	for _, name := range slices.Sorted(maps.Keys(addresses)) {
		if i := slices.IndexFunc(m.Groups, func(group []string) bool { return isCloseToAll(name, group) }); i >= 0 {
			m.Groups[i] = append(m.Groups[i], name)
		} else if len(m.Groups) < planetapi.MaxNodeGroups {
			m.Groups = append(m.Groups, []string{name})
		}
	}
	// The RTT between two groups is the highest RTT between their nodes. The matrix is symmetric, so row i has only the
	// groups before i.
	for i, group := range m.Groups {
		row := make([]int64, i)
		for j := range row {
			for _, a := range group {
				for _, b := range m.Groups[j] {
					row[j] = max(row[j], rtt(a, b).Microseconds())
				}
			}
		}
		m.Microseconds = append(m.Microseconds, row)
	}
	return m
}
