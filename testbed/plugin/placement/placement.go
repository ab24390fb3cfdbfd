// Package placement puts the pods of a run on nodes whose real RTTs fit the Planet's targets.
//
// The emulation can only add delay.
// Two pods with a target of 5 ms must therefore not run on nodes that are 40 ms apart. The Planet's controller publishes
// groups of nodes that are close together, and the real RTTs between the groups. This package chooses a group for each site.
// The pods of one site that may use the same groups are called a demand, and each demand gets one group.
//
// Pods are created with a scheduling gate, and get a preferred node affinity for their group before the gate is removed.
// The user of a shared cluster cannot see how full a node is, so a required affinity could leave a pod Pending for ever.
//
// Read gets the groups and their RTTs, Cluster.Plan states the choice as a problem and solves it, and the resulting
// Placer patches the pods.
package placement

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/quota"
)

// unreachable is the RTT between groups whose agents get no answers from each other.
const unreachable = time.Minute

// Cluster has the nodes and their RTTs. Its choice is deterministic: the same objects always get the same nodes.
type Cluster struct {
	client   *kubectl.Client
	rtts     [][]time.Duration // between groups
	nodes    []*node           // the nodes that belong to a group; none if there is nothing to choose
	defaults quota.Defaults    // for containers without their own requests
	warnings []string          // why pods cannot be placed
}

// Read reads the RTTs that the controller has published. A cluster without them gives Placers that do nothing.
func Read(ctx context.Context, client *kubectl.Client) (*Cluster, error) {
	c := &Cluster{client: client}
	var stored planetapi.ConfigMap
	var matrix planetapi.NodeRTTs
	err := client.Get(ctx, "/api/v1/namespaces/"+planetapi.Namespace+"/configmaps/"+planetapi.RTTConfigMap, &stored)
	isUnavailable := errors.Is(err, kubeobj.ErrNotFound) || errors.Is(err, kubeobj.ErrForbidden)
	isEmpty := err == nil && stored.Data.JSON == ""
	if isUnavailable || isEmpty {
		return c, nil
	}
	if err == nil {
		err = json.Unmarshal([]byte(stored.Data.JSON), &matrix)
	}
	if err != nil {
		return nil, fmt.Errorf("read the ConfigMap %s: %w", planetapi.RTTConfigMap, err)
	}
	if len(matrix.Groups) < 2 { // there is nothing to choose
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
		n.group = slices.IndexFunc(matrix.Groups, func(names []string) bool { return slices.Contains(names, n.Metadata.Name) })
		if n.group >= 0 {
			c.nodes = append(c.nodes, n)
		}
	}
	c.rtts = square(len(matrix.Groups), func(a, b int) time.Duration {
		// The controller publishes only the lower triangle of the matrix.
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

// square returns a matrix with size rows and columns, whose cells come from rtt.
func square(size int, rtt func(a, b int) time.Duration) [][]time.Duration {
	rows := make([][]time.Duration, size)
	for a := range rows {
		for b := range size {
			rows[a] = append(rows[a], rtt(a, b))
		}
	}
	return rows
}

// workload is an object with pods of the Planet. Metadata and Spec are decoded from its pod template.
type workload struct {
	Metadata struct{ Labels map[string]string }
	Spec     constraints

	allowed []int          // the groups with nodes that the pods may use
	demands map[string]int // for each site, the index in problem.demands of the demand that has the workload's pods
}

// Plan chooses the nodes for the workloads in a List, and returns the Placer that applies the choice.
// The Placer does nothing if p is nil, or if all nodes that the pods can use are close together.
// It also does nothing with the delay mode Add, in which the emulated delays are meant to come on top of the real RTTs.
func (c *Cluster) Plan(p *planetapi.Planet, list []byte) (*Placer, error) {
	placer := newPlacer(c)
	if p == nil || p.Spec.DelayMode == planetapi.Add {
		return placer, nil
	}
	placer.warnings = slices.Clone(c.warnings)
	if len(c.nodes) == 0 {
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
	// Delays may change during a run. The nodes must be close enough for the lowest delays, so those are the targets.
	targets := square(len(sites), func(a, b int) time.Duration {
		return delays[planet.Pair{From: sites[a], To: sites[b]}] + delays[planet.Pair{From: sites[b], To: sites[a]}]
	})
	task := problem{real: c.rtts, capacity: make([]amount, len(c.rtts)), target: targets}
	workloads := make(map[string]*workload) // those with a choice of groups
	counted := make(map[*node]bool)         // the nodes whose capacity is in task.capacity
	for _, o := range slices.DeleteFunc(objects, func(o quota.Object) bool { return o.Pods == 0 }) {
		w := &workload{demands: make(map[string]int)}
		resources := c.defaults.Pod(o)
		if err := json.Unmarshal(o.Template, w); err != nil {
			return nil, fmt.Errorf("%s: %w", o, err)
		}
		if !p.Spec.PodSelector.Matches(w.Metadata.Labels) {
			continue
		}
		requests := amount{float64(quota.One), float64(resources["requests.cpu"]), float64(resources["requests.memory"])} // of one pod
		// The nodes that the pods may use give the allowed groups. Only such nodes count towards a group's capacity, each once.
		for _, n := range w.Spec.choose(c.nodes, requests) {
			w.allowed = append(w.allowed, n.group)
			if !counted[n] {
				counted[n] = true
				task.capacity[n.group] = task.capacity[n.group].plus(n.capacity())
			}
		}
		w.allowed = slices.Compact(slices.Sorted(slices.Values(w.allowed)))
		// Each pod joins the demand of its site. Pods that fit on no node are left to the scheduler.
		for i := 0; i < o.Pods && len(w.allowed) > 0; i++ {
			site := slices.Index(sites, w.Metadata.Labels[planetapi.LocationLabel])
			if site < 0 { // pods without a location label take the sites in turn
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
	placer.sites = sites
	placer.workloads = workloads
	placer.groups = task.solve()
	placer.warnings = task.misfits(placer.groups, sites)
	return placer, nil
}

// add merges pods into the demand with the same site and allowed groups, or appends them as a new demand.
// It returns the index of that demand.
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
			bothUsable := p.capacity[a] != (amount{}) && p.capacity[b] != (amount{})
			if bothUsable && rtt > planetapi.Tolerance(0) { // an RTT within the tolerance of a target of 0 fits every target
				return false
			}
		}
	}
	return true
}

// misfits returns up to two warnings about a solution, in which groups has the group of each demand.
// The first warning names the real RTT that exceeds its target most. The second names pods that exceed their group's capacity.
func (p *problem) misfits(groups []int, sites []string) (warnings []string) {
	var worst time.Duration
	var slow, full string
	used := make([]amount, len(p.capacity))
	for a, g := range groups {
		from := p.demands[a].site
		used[g] = used[g].plus(p.demands[a].amount)
		if used[g].share(p.capacity[g]) > 1 {
			full = fmt.Sprintf("the pods of the site %s do not fit on nodes that are close together; use fewer pods or lower requests", sites[from])
		}
		for b, other := range groups[:a] {
			to := p.demands[b].site
			if excess := p.excess(a, g, b, other); excess > worst {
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
