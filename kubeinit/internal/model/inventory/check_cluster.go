package inventory

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// cluster checks the cluster's settings that depend on each other.
func (c *checker) cluster() {
	k := &c.inv.Cluster
	switch {
	case c.Broken("cluster.bundle") || c.Broken("cluster.source"): // already reported
	case k.Source == SourceBundle && k.Bundle == "":
		c.Fault("cluster.source", "bundle without its file", "\"bundle: FILE\", made by kubeinit bundle create")
	case k.Source != SourceBundle && k.Bundle != "":
		c.Fault("cluster.bundle", fmt.Sprintf("a bundle that is not used, because source is %s", k.Source), "source: bundle, or no bundle")
	}
	if k.PackageRepository != "" && !k.Source.Packaged() && !c.Broken("cluster.source") {
		c.Fault("cluster.packageRepository", fmt.Sprintf("is not used, because source is %s", k.Source), "source: packages, or no packageRepository")
	}
	if base, _, full := strings.Cut(k.PackageRepository, "/core:"); full {
		c.Fault("cluster.packageRepository", "names the repository of one version", base+", to which kubeinit adds the path of each version")
	}
	if k.Containerd.Mode == ContainerdExisting && k.Containerd.ExtraTOML != "" && !c.Broken("cluster.containerd") {
		c.Fault("cluster.containerd.extraToml", "is not used, because mode existing leaves containerd's configuration alone", "mode: managed, or no extraToml")
	}
	isManaged := func(h *Host) bool { return h.Containerd != ContainerdExisting }
	if k.Containerd.ExtraTOML != "" && !slices.ContainsFunc(c.inv.Nodes(), isManaged) {
		c.Warn("cluster.containerd.extraToml", "is not used, because every node has containerd: existing", "no extraToml")
	}
	c.families()
	c.subnetSizes()
	c.secondFamily()
}

// families checks that the pod supernet and the service subnet have the same address family. Kubernetes gives a node
// with one address only pods and services of that address's family.
func (c *checker) families() {
	k := &c.inv.Cluster
	if c.Broken("cluster.podSupernet") || c.Broken("cluster.serviceSubnet") {
		return
	}
	if k.PodSupernet.Addr().Is4() != k.ServiceSubnet.Addr().Is4() {
		c.Fault(c.writtenOr("cluster.serviceSubnet", "cluster.podSupernet"),
			fmt.Sprintf("%s is %s and podSupernet %s is %s",
				k.ServiceSubnet, family(k.ServiceSubnet.Addr()), k.PodSupernet, family(k.PodSupernet.Addr())),
			"both of one family")
	}
}

func family(a netip.Addr) string {
	if a.Is4() {
		return "IPv4"
	}
	return "IPv6"
}

// subnetSizes checks the sizes of the service subnet and of the pod supernet.
//
// The service subnet must have 8 to 20 host bits. kube-apiserver refuses more than 20 in IPv6
// (--service-cluster-ip-range: at most /108), and kubeadm refuses fewer than 8. More than 20 in IPv4 are almost
// certainly a mistake.
func (c *checker) subnetSizes() {
	p := c.inv.Cluster.ServiceSubnet
	hostBits := p.Addr().BitLen() - p.Bits()
	if !c.Broken("cluster.serviceSubnet") && (hostBits > 20 || hostBits < 8) {
		c.Fault("cluster.serviceSubnet", fmt.Sprintf("%s is not a prefix that the API server accepts", p),
			fmt.Sprintf("a length from /%d to /%d", p.Addr().BitLen()-20, p.Addr().BitLen()-8))
	}
	if p := c.inv.Cluster.PodSupernet; !c.Broken("cluster.podSupernet") && p.Bits() > NodeBits(p) {
		c.Fault("cluster.podSupernet", fmt.Sprintf("%s is smaller than the range of one node", p), fmt.Sprintf("/%d or shorter", NodeBits(p)-4))
	}
}

// Bounds of etcd's timers (flags of etcd: --heartbeat-interval,
// --election-timeout at least five times as long and at most 50 s).
const (
	minHeartbeat = 10 * time.Millisecond
	maxElection  = 50 * time.Second
	heartbeats   = 5 // the minimum number of heartbeat intervals in an election timeout
)

// etcd checks the timers that the file sets against etcd's limits and against each other.
func (c *checker) etcd() {
	e := c.inv.Cluster.Etcd
	if e.Heartbeat > 0 && (e.Heartbeat < minHeartbeat || e.Heartbeat > maxElection/heartbeats) {
		c.Fault("cluster.etcd.heartbeat", e.Heartbeat.String()+" is not a valid heartbeat interval for etcd", "10ms to 10s, or no heartbeat: it follows the measured round trips")
	}
	if e.Election == 0 || c.Broken("cluster.etcd.election") || c.Broken("cluster.etcd.heartbeat") {
		return
	}
	heartbeat := e.Heartbeat
	if heartbeat == 0 {
		heartbeat = 100 * time.Millisecond // the shortest heartbeat that kubeinit derives from a measurement
	}
	switch {
	case e.Election > maxElection:
		c.Fault("cluster.etcd.election", e.Election.String()+" is more than etcd accepts", "at most 50s")
	case e.Election < heartbeats*heartbeat:
		c.Fault("cluster.etcd.election", fmt.Sprintf("%s is less than five heartbeats of %s", e.Election, heartbeat), fmt.Sprintf("at least %dms", (heartbeats*heartbeat).Milliseconds()))
	case e.Election < 2*heartbeats*heartbeat:
		c.Warn("cluster.etcd.election", fmt.Sprintf("%s is less than ten heartbeats of %s: a lost packet can trigger an election", e.Election, heartbeat), fmt.Sprintf("%dms or more", (2*heartbeats*heartbeat).Milliseconds()))
	}
}

// network is a prefix of the inventory that must not overlap the others.
type network struct {
	prefix      netip.Prefix
	field, what string // the path in the file, and a description for messages
	block       bool   // a site's pod block, which belongs inside the pod supernet
}

// networks returns the valid prefixes of the inventory, beginning with the pod supernet.
func (c *checker) networks() []network {
	k := &c.inv.Cluster
	all := []network{
		{k.PodSupernet, "cluster.podSupernet", "podSupernet", false},
		{k.ServiceSubnet, "cluster.serviceSubnet", "serviceSubnet", false},
	}
	all = append(all, c.memberAddresses()...)
	for i, s := range c.inv.Sites {
		for j, p := range s.Prefixes {
			if s.Mesh == MeshNode {
				break // memberAddresses has listed these prefixes
			}
			all = append(all, network{p, fmt.Sprintf("sites[%d].prefixes[%d]", i, j), "a LAN of site " + s.Name, false})
		}
		if s.PodBlock.IsValid() {
			all = append(all, network{s.PodBlock, fmt.Sprintf("sites[%d].podBlock", i), "podBlock of site " + s.Name, true})
		}
	}
	return slices.DeleteFunc(all, func(n network) bool { return !n.prefix.IsValid() || c.Broken(n.field) })
}

// overlaps checks that the pod supernet, the service subnet, the LANs, the members' addresses and the pod blocks are
// disjoint. The only exception is that a pod block belongs inside the pod supernet. Of two overlapping prefixes, the later
// prefix in networks gets the fault, unless that prefix is a default that overlaps a pod supernet from the file.
func (c *checker) overlaps() {
	all := c.networks()
	for i, n := range all {
		for j, other := range all[:i] {
			inSupernet := n.block && other.field == "cluster.podSupernet"
			if !n.prefix.Overlaps(other.prefix) || inSupernet {
				continue
			}
			// A fault should not point at a default. If n is a default that overlaps the pod supernet, which comes first
			// in all, the supernet gets the fault.
			if j == 0 && c.writtenOr(n.field, other.field) == other.field {
				n, other = other, n
			}
			where := ", the default"
			if c.Written(other.field) {
				where = fmt.Sprintf(" in line %d", c.Line(other.field))
			}
			c.Fault(n.field, fmt.Sprintf("%s overlaps %s, %s%s", n.prefix, other.prefix, other.what, where), "prefixes that share no address")
			break
		}
	}
}

// blocks checks that each pod block in the file is inside the pod supernet, and holds a range for every node of its site.
func (c *checker) blocks() {
	nodes := map[string]int{}
	for i, h := range c.inv.Hosts {
		if h.IsNode() && !c.Broken(fmt.Sprintf("hosts[%d].site", i)) {
			nodes[h.Site]++
		}
	}
	super := c.inv.Cluster.PodSupernet
	for i, s := range c.inv.Sites {
		field := fmt.Sprintf("sites[%d].podBlock", i)
		if !s.PodBlock.IsValid() || c.Broken(field) || c.Broken("cluster.podSupernet") {
			continue
		}
		bits := NodeBits(s.PodBlock)
		isInSupernet := s.PodBlock.Addr().Is4() == super.Addr().Is4() && s.PodBlock.Bits() >= super.Bits() &&
			super.Contains(s.PodBlock.Addr())
		switch {
		case !isInSupernet:
			c.Fault(field, fmt.Sprintf("%s is not inside podSupernet %s", s.PodBlock, super), "a block inside it, or none: kubeinit then chooses one")
		case s.PodBlock.Bits() > bits || ranges(s.PodBlock) < nodes[s.Name]: // too small for one node, or for all nodes
			need := bits // becomes the longest prefix length that is sufficient
			for 1<<(bits-need) < nodes[s.Name] {
				need--
			}
			c.Fault(field, fmt.Sprintf("%s holds %d ranges of /%d, and site %s has %d nodes", s.PodBlock, ranges(s.PodBlock), bits, s.Name, nodes[s.Name]), fmt.Sprintf("/%d or shorter", need))
		}
	}
}

// ranges returns the number of node ranges in a block, capped at 2^20.
func ranges(block netip.Prefix) int {
	free := NodeBits(block) - block.Bits()
	if free < 0 {
		return 0
	}
	return 1 << min(free, 20)
}

// controlPlanes checks the number of control planes. Package preflight checks their sites, because that check depends
// on whether the cluster exists.
func (c *checker) controlPlanes() {
	planes := c.inv.With(ControlPlane)
	unclear := len(c.inv.Hosts) == 0 || c.brokenHosts("roles") // an earlier fault may hide a control plane
	if len(planes) == 0 {
		if unclear {
			return
		}
		c.Fault("hosts", "no host has the role control-plane", "at least one, better three")
		return
	}
	if len(planes)%2 == 0 && !unclear {
		c.Warn("hosts", fmt.Sprintf("%d control planes tolerate the loss of %d, the same as %d would", len(planes), (len(planes)-1)/2, len(planes)-1), "an odd number")
	}
}

// loadBalancers checks that a cluster with EndpointHAProxy has exactly one load balancer.
func (c *checker) loadBalancers() {
	if c.inv.Cluster.Endpoint != EndpointHAProxy || c.Broken("cluster.endpoint") || len(c.inv.Hosts) == 0 {
		return
	}
	switch n := len(c.inv.With(LoadBalancer)); {
	case n == 0 && !c.brokenHosts("roles"):
		c.Fault("cluster.endpoint", "haproxy, and no host has the role loadbalancer", "a host with roles: [loadbalancer], or endpoint: proxy")
	case n > 1:
		c.Fault("cluster.endpoint", fmt.Sprintf("haproxy, and %d hosts have the role loadbalancer: the endpoint's name can resolve to only one", n), "one of them, or endpoint: proxy")
	}
}
