// Package placement puts the pods of a run on nodes whose real RTTs fit the Planet's targets.
//
// It chooses a group of nodes that are close together for each site. Pods are created with a scheduling gate, and get a
// preferred node affinity for their group before the gate is removed. A tenant cannot see how full a node is, so a
// required affinity could leave a pod Pending for ever.
package placement

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/quota"
	"github.com/planetmesh/planetmesh/planet"
)

// unreachable is the RTT between groups whose agents get no answers from each other.
const unreachable = time.Minute

// Cluster has the nodes and their RTTs. One Cluster makes the same choice for the same objects.
type Cluster struct {
	client   *kubectl.Client
	rtts     [][]time.Duration // between groups
	nodes    []*node           // those in a group; none if there is nothing to choose
	defaults quota.Defaults
	warnings []string
}

// Read reads the RTTs that the controller has published. A cluster without them gives Placers that do nothing.
func Read(ctx context.Context, client *kubectl.Client) (*Cluster, error) {
	c := &Cluster{client: client}
	var stored planetapi.ConfigMap
	var matrix planetapi.NodeRTTs
	err := client.Get(ctx, "/api/v1/namespaces/"+planetapi.Namespace+"/configmaps/"+planetapi.RTTConfigMap, &stored)
	if errors.Is(err, kubeobj.ErrNotFound) || errors.Is(err, kubeobj.ErrForbidden) || err == nil && stored.Data.JSON == "" {
		return c, nil
	} else if err == nil {
		err = json.Unmarshal([]byte(stored.Data.JSON), &matrix)
	}
	if err != nil {
		return nil, fmt.Errorf("read the ConfigMap %s: %w", planetapi.RTTConfigMap, err)
	}
	if len(matrix.Groups) < 2 {
		return c, nil
	}
	var nodes struct{ Items []*node }
	if err := client.Get(ctx, "/api/v1/nodes", &nodes); errors.Is(err, kubeobj.ErrForbidden) {
		c.warnings = []string{"some nodes are far apart, but pods are not placed by RTT, because you may not list nodes; ask for that right, or use a nodeSelector"}
		return c, nil
	} else if err != nil {
		return nil, fmt.Errorf("list the nodes: %w", err)
	}
	for _, n := range nodes.Items {
		if n.group = slices.IndexFunc(matrix.Groups, func(names []string) bool { return slices.Contains(names, n.Metadata.Name) }); n.group >= 0 {
			c.nodes = append(c.nodes, n)
		}
	}
	c.rtts = square(len(matrix.Groups), func(a, b int) time.Duration {
		switch i, j := max(a, b), min(a, b); {
		case i == j:
			return 0
		case i < len(matrix.Microseconds) && j < len(matrix.Microseconds[i]) && matrix.Microseconds[i][j] > 0:
			return time.Duration(min(matrix.Microseconds[i][j], unreachable.Microseconds())) * time.Microsecond
		}
		return unreachable
	})
	c.defaults, err = quota.ReadDefaults(ctx, client)
	return c, err
}

func square(size int, rtt func(a, b int) time.Duration) [][]time.Duration {
	rows := make([][]time.Duration, size)
	for a := range rows {
		for b := range size {
			rows[a] = append(rows[a], rtt(a, b))
		}
	}
	return rows
}

// workload is an object with pods of the Planet.
type workload struct {
	Metadata struct{ Labels map[string]string }
	Spec     constraints

	allowed []int          // groups
	demands map[string]int // by site
}

// Plan chooses the nodes for the workloads in a List. p may be nil. With the delay mode Add, the real RTTs are meant to
// count, so nothing is chosen.
func (c *Cluster) Plan(p *planetapi.Planet, list []byte) (*Placer, error) {
	placer := newPlacer(c)
	if p == nil || p.Spec.DelayMode == planetapi.Add {
		return placer, nil
	}
	if placer.warnings = slices.Clone(c.warnings); len(c.nodes) == 0 {
		return placer, nil
	}
	network, _, err := p.Spec.Compile()
	if err != nil {
		return nil, err
	}
	objects, err := quota.Objects(list)
	if err != nil {
		return nil, err
	}
	sites, delays := network.Sites(), network.LowestDelays()
	task := problem{real: c.rtts, capacity: make([]amount, len(c.rtts)), target: square(len(sites), func(a, b int) time.Duration {
		return delays[planet.Pair{From: sites[a], To: sites[b]}] + delays[planet.Pair{From: sites[b], To: sites[a]}]
	})}
	workloads, usable := make(map[string]*workload), make(map[*node]bool)
	for _, o := range slices.DeleteFunc(objects, func(o quota.Object) bool { return o.Pods == 0 }) {
		w, r := &workload{demands: make(map[string]int)}, c.defaults.Pod(o)
		if err := json.Unmarshal(o.Template, w); err != nil {
			return nil, fmt.Errorf("%s: %w", o, err)
		}
		if !p.Spec.PodSelector.Matches(w.Metadata.Labels) {
			continue
		}
		requests := amount{float64(quota.One), float64(r["requests.cpu"]), float64(r["requests.memory"])}
		for _, n := range w.Spec.choose(c.nodes, requests) {
			if w.allowed = append(w.allowed, n.group); !usable[n] {
				usable[n], task.capacity[n.group] = true, task.capacity[n.group].plus(n.capacity())
			}
		}
		w.allowed = slices.Compact(slices.Sorted(slices.Values(w.allowed)))
		for i := 0; i < o.Pods && len(w.allowed) > 0; i++ {
			site := slices.Index(sites, w.Metadata.Labels[planetapi.LocationLabel])
			if site < 0 {
				site = (o.FirstIndex + i) % len(sites)
			}
			w.demands[sites[site]] = task.add(demand{site, w.allowed, requests})
		}
		if len(w.allowed) > 1 {
			workloads[o.String()] = w
		}
	}
	if task.allClose() {
		return placer, nil
	}
	placer.sites, placer.workloads, placer.groups = sites, workloads, task.solve()
	placer.warnings = task.misfits(placer.groups, sites)
	return placer, nil
}

// add adds pods to the demand with their site and groups, and returns the number of that demand.
func (p *problem) add(pods demand) int {
	i := slices.IndexFunc(p.demands, func(d demand) bool { return d.site == pods.site && slices.Equal(d.allowed, pods.allowed) })
	if i < 0 {
		p.demands = append(p.demands, pods)
		return len(p.demands) - 1
	}
	p.demands[i].amount = p.demands[i].amount.plus(pods.amount)
	return i
}

// allClose reports whether all nodes that the pods can use are close together.
func (p *problem) allClose() bool {
	for a, row := range p.real {
		for b, rtt := range row {
			if rtt > planetapi.Tolerance(0) && p.capacity[a] != (amount{}) && p.capacity[b] != (amount{}) {
				return false
			}
		}
	}
	return true
}

// misfits returns a warning for the worst RTT that misses its target, and another for pods that exceed their nodes.
func (p *problem) misfits(groups []int, sites []string) (warnings []string) {
	var worst time.Duration
	var slow, full string
	used := make([]amount, len(p.capacity))
	for a, g := range groups {
		from := p.demands[a].site
		if used[g] = used[g].plus(p.demands[a].amount); used[g].share(p.capacity[g]) > 1 {
			full = fmt.Sprintf("the pods of the site %s do not fit on nodes that are close together; use fewer pods or lower requests", sites[from])
		}
		for b, other := range groups[:a] {
			if excess, to := p.excess(a, g, b, other), p.demands[b].site; excess > worst {
				rtt := "a real RTT of " + p.real[g][other].Round(100*time.Microsecond).String()
				if p.real[g][other] == unreachable {
					rtt = "nodes that do not answer each other's probes"
				}
				worst, slow = excess, fmt.Sprintf("no choice of nodes was found that fits all targets: at worst, pods of %s and %s have a target RTT of %v and %s; "+
					"use fewer pods, longer delays or other node selectors", sites[to], sites[from], p.target[from][to], rtt)
			}
		}
	}
	return slices.DeleteFunc([]string{slow, full}, func(w string) bool { return w == "" })
}
