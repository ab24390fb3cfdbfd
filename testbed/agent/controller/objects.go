package controller

import (
	"encoding/json"
	"slices"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/report"
)

// pod is the part of a Pod that the controller reads. It is smaller than kubeobj.Pod, because all pods are cached.
type pod struct {
	Metadata kubeobj.Metadata
	Spec     struct {
		NodeName    string
		HostNetwork bool
	}
	Status struct {
		Phase      string
		HostIP     string
		PodIPs     []struct{ IP string }
		Conditions kubeobj.Conditions
	}
}

// addresses returns the pod's IP addresses, sorted. Until the kubelet has reported them, they come from a, the agent of
// the pod's node.
func (p *pod) addresses(a agent) (addresses []string) {
	if p.Status.Phase == "Succeeded" || p.Status.Phase == "Failed" { // a finished pod still lists the addresses that it has released
		return nil
	}
	for _, address := range p.Status.PodIPs {
		addresses = append(addresses, address.IP)
	}
	if addresses == nil {
		addresses = a.Addresses[p.Metadata.UID]
	}
	return slices.Sorted(slices.Values(addresses))
}

func (p *pod) ready() bool {
	return !p.Metadata.Terminating() && p.Status.Conditions.Ready()
}

// service is the part of a Service that the controller reads.
type service struct{ Spec struct{ ClusterIPs []string } }

// clusterIPs returns the addresses of the Services, sorted.
func clusterIPs(services []*service) (addresses []string) {
	for _, s := range services {
		addresses = append(addresses, s.Spec.ClusterIPs...)
	}
	slices.Sort(addresses)
	return slices.DeleteFunc(addresses, func(a string) bool { return a == "None" }) // a headless Service has no address
}

// lease is the Lease of an agent.
type lease struct {
	node   string
	report report.Report
}

// UnmarshalJSON decodes a Lease object. Its name is that of the node, and its annotation holds the report.
func (l *lease) UnmarshalJSON(text []byte) error {
	var object struct{ Metadata kubeobj.Metadata }
	if err := json.Unmarshal(text, &object); err != nil {
		return err
	}
	l.node = object.Metadata.Name
	return json.Unmarshal([]byte(object.Metadata.Annotations[report.Annotation]), &l.report)
}

// agent is the last report of an agent, and the address of its node.
type agent struct {
	report.Report
	nodeAddress string
}

// runningAgents returns the agents whose pod is ready, by node.
func runningAgents(systemPods []*pod, leases []*lease) map[string]agent {
	agents := make(map[string]agent)
	for _, p := range systemPods {
		if p.Metadata.Labels["app.kubernetes.io/name"] == planetapi.Agent && p.ready() {
			agents[p.Spec.NodeName] = agent{nodeAddress: p.Status.HostIP}
		}
	}
	for _, l := range leases {
		if a, running := agents[l.node]; running {
			agents[l.node] = agent{l.report, a.nodeAddress}
		}
	}
	return agents
}
