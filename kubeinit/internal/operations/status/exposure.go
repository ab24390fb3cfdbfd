package status

import (
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// checkExposure adds one finding for all ports that answer outside the mesh although the inventory does not expose them.
//
// On a node that is a member of the mesh, kubeinit installs an nftables filter. The filter closes each listener (the API
// server, the kubelet and the NodePorts) to clients outside the mesh, unless the inventory's cluster.expose lists the
// listener. outputs has the output of hostScript by host, which includes the rules of that filter.
func (k *checker) checkExposure(outputs map[string]string) {
	cluster := &k.Inventory.Cluster
	wanted := cluster.Exposure()
	severity := fault
	fix := k.kubeinit("apply")
	neverFiltered := k.Decisions == nil || k.Decisions.Exposed == nil
	// If kubeinit has never filtered this cluster, and the inventory does not ask for it, open ports are only a warning.
	if neverFiltered && cluster.Expose == nil {
		severity = warning
		fix = fmt.Sprintf("add the line \"expose: %s\" under cluster: in %s, then %s", wanted, k.File, fix)
	}
	open := map[inventory.Listener][]string{} // the hosts on which each listener is wrongly open
	var hosts []string
	for _, h := range k.Inventory.Members() {
		if !slices.Contains(strings.Split(outputs[h.Name], "\n"), "joined") {
			continue
		}
		unfiltered := podnet.Unfiltered(outputs[h.Name], h.IsControlPlane())
		// A listener is wrongly open if the filter has no rule for it, and the inventory does not expose it.
		for _, l := range slices.DeleteFunc(unfiltered, wanted.Has) {
			open[l] = append(open[l], h.Name)
			hosts = append(hosts, h.Name)
		}
	}
	if len(hosts) == 0 {
		return
	}
	names := map[inventory.Listener]string{
		inventory.ExposeAPI:       "the API server (TCP 6443)",
		inventory.ExposeKubelet:   "the kubelet (TCP 10250)",
		inventory.ExposeNodePorts: "NodePorts and kube-proxy's health port (TCP 10256)",
	}
	// By default, kube-proxy in nftables mode serves NodePorts only at nodeIP.
	if neverFiltered && cluster.KubeProxy.Mode == inventory.KubeProxyNFTables {
		names[inventory.ExposeNodePorts] = "kube-proxy's health port (TCP 10256)"
	}
	var parts []string
	for _, l := range inventory.Listeners() {
		if len(open[l]) > 0 {
			parts = append(parts, names[l]+" on "+textfmt.Enumerate(open[l], "and"))
		}
	}
	text := "these ports answer outside the mesh, unless a firewall of yours closes them: " + strings.Join(parts, "; ")
	k.add(check.PortExposed, severity, strings.Join(slices.Compact(hosts), " "), text, fix)
}
