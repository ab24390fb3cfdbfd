package kubeadm

import (
	"fmt"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// ClusterOf returns the Cluster for an inventory and the decisions of its plan.
func ClusterOf(inv *inventory.Inventory, d plan.Decisions) (Cluster, error) {
	version, err := ParseVersion("v" + d.Versions.Kubernetes)
	if err != nil {
		return Cluster{}, fmt.Errorf("version of Kubernetes: %w", err)
	}
	c := inv.Cluster
	var second plan.Ranges
	if d.Second != nil {
		second = *d.Second
	}
	return Cluster{
		Name:            c.Name,
		Version:         version,
		Endpoint:        d.Endpoint.String(),
		CertSANs:        d.CertSANs,
		PodSubnet:       d.PodSupernet,
		ServiceSubnet:   d.ServiceSubnet,
		SecondPods:      second.PodSupernet,
		SecondServices:  second.ServiceSubnet,
		DNSDomain:       d.DNSDomain,
		ImageRepository: c.ImageRepository,
		Heartbeat:       d.EtcdHeartbeat,
		Election:        d.EtcdElection,
		EtcdQuota:       c.Etcd.Quota,
		RTT:             d.RTT,
		AllowCgroupV1:   c.AllowCgroupV1,
		KubeProxy:       c.KubeProxy,
		Exposed:         d.Exposed,
		WorkerLatency:   Latency(c.WorkerLatency),
	}, nil
}
