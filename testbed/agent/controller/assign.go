package controller

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// byAge orders objects, the oldest first.
func byAge(a, b kubeobj.Metadata) int {
	return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp), cmp.Compare(a.Name, b.Name))
}

// assign returns the running pods that p selects, each with a location, and the reasons why it has left out any such pod.
// A pod's location is the first of these that exists: its location label, the site for its index in a StatefulSet or Job,
// its location in the previous status, and the site with the fewest pods.
func (ns *namespace) assign(p *planetapi.Planet, sites []string) (members []planetapi.Pod, problems []string) {
	previous := make(map[string]string) // the location of each pod in the previous status, by UID
	for _, m := range p.Status.Pods {
		previous[m.UID] = m.Location
	}
	load := make(map[string]int) // the number of pods at each site
	for _, pod := range ns.pods {
		meta := pod.Metadata
		nodeAgent := ns.agents[pod.Spec.NodeName]
		addresses := pod.addresses(nodeAgent)
		if len(addresses) == 0 || !p.Spec.PodSelector.Matches(meta.Labels) {
			continue
		}
		location, labelled := meta.Labels[planetapi.LocationLabel]
		var problem string
		switch {
		case ns.owners[meta.UID] != "":
			problem = fmt.Sprintf("belongs to the older Planet %s; delete one, or give both a podSelector", ns.owners[meta.UID])
		case pod.Spec.HostNetwork:
			problem = "has hostNetwork, which is never shaped; leave it out with a podSelector"
		case labelled && !slices.Contains(sites, location):
			problem = fmt.Sprintf("has the label %s=%s, which is not in spec.sites", planetapi.LocationLabel, location)
		case len(members) == planetapi.MaxPods:
			problem = fmt.Sprintf("exceeds the limit of %d pods", planetapi.MaxPods)
		}
		if ns.owners[meta.UID] == "" {
			ns.owners[meta.UID] = p.Metadata.Name
		}
		if problem != "" {
			problems = append(problems, "pod "+meta.Name+" "+problem)
			continue
		}
		if !labelled {
			location = planetapi.SiteByIndex(meta.Labels, sites)
		}
		if location == "" && slices.Contains(sites, previous[meta.UID]) {
			location = previous[meta.UID]
		}
		if !pod.Metadata.Terminating() { // a terminating pod does not count, so that its successor gets the same site
			load[location]++
		}
		members = append(members, planetapi.Pod{
			Name: meta.Name, UID: meta.UID, Addresses: addresses, Location: location, Starting: len(pod.Status.PodIPs) == 0,
			Node: pod.Spec.NodeName, NodeAddress: cmp.Or(pod.Status.HostIP, nodeAgent.nodeAddress),
		})
	}
	// The remaining pods come last, so that load already counts all pods with a fixed location.
	for i := range members {
		if m := &members[i]; m.Location == "" {
			m.Location = slices.MinFunc(sites, func(a, b string) int { return load[a] - load[b] })
			load[m.Location]++
		}
	}
	return members, problems
}
