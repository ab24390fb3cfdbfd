package controller

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/planetapi"
	"github.com/planetmesh/planetmesh/kubeinit/planet-agent/internal/report"
)

// pod is the part of a Pod that the controller reads.
type pod struct {
	Metadata struct {
		planetapi.Metadata
		DeletionTimestamp time.Time
	}
	Spec struct {
		NodeName    string
		HostNetwork bool
	}
	Status struct {
		Phase      string
		HostIP     string
		PodIPs     []struct{ IP string }
		Conditions []struct{ Type, Status string }
	}
}

// running reports whether the pod holds addresses. A finished pod still lists those that it has given back.
func (p *pod) running() bool {
	return len(p.Status.PodIPs) > 0 && p.Status.Phase != "Succeeded" && p.Status.Phase != "Failed"
}

func (p *pod) terminating() bool { return !p.Metadata.DeletionTimestamp.IsZero() }

func (p *pod) ready() bool {
	return !p.terminating() && slices.Contains(p.Status.Conditions, struct{ Type, Status string }{"Ready", "True"})
}

// service is the part of a Service that the controller reads.
type service struct{ Spec struct{ ClusterIPs []string } }

// clusterIPs returns the addresses of the Services, sorted.
func clusterIPs(services []*service) (addresses []string) {
	for _, s := range services {
		addresses = append(addresses, s.Spec.ClusterIPs...)
	}
	slices.Sort(addresses)
	return slices.DeleteFunc(addresses, func(a string) bool { return a == "None" })
}

// lease is the Lease of an agent.
type lease struct {
	node   string
	report report.Report
}

func (l *lease) UnmarshalJSON(text []byte) error {
	var object struct{ Metadata planetapi.Metadata }
	if err := json.Unmarshal(text, &object); err != nil {
		return err
	}
	l.node = object.Metadata.Name
	return json.Unmarshal([]byte(object.Metadata.Annotations[report.Annotation]), &l.report)
}

// runningAgents returns the last report of each agent whose pod is ready, by node.
func runningAgents(systemPods []*pod, leases []*lease) map[string]report.Report {
	agents := make(map[string]report.Report)
	for _, p := range systemPods {
		if p.Metadata.Labels["app.kubernetes.io/name"] == planetapi.Agent && p.ready() {
			agents[p.Spec.NodeName] = report.Report{}
		}
	}
	for _, l := range leases {
		if _, running := agents[l.node]; running {
			agents[l.node] = l.report
		}
	}
	return agents
}
