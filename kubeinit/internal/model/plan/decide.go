package plan

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/etcdtune"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Observed holds the facts about the hosts and the measurements of the paths.
type Observed struct {
	Hosts map[string]HostFacts
	Pairs []Pair
	// Running holds the versions that the cluster runs, if the cluster exists.
	Running Running
	// Offered is the version of Kubernetes that a bundle or the package archive
	// has, such as "1.37.2"; empty if that is not known.
	Offered string
}

// HostFacts are what a host says about itself.
type HostFacts struct {
	// Kubernetes is the version of the installed kubeadm, such as "1.37.2"; empty
	// if it is not installed.
	Kubernetes string
	// Fsync is the 99th percentile of an fsync where etcd will write; 0 if it was
	// not measured.
	Fsync time.Duration
	// LinkMTU is the MTU of the interface that has the node's address; 0 if that
	// is not known.
	LinkMTU int
	// Routers are the next hops of the host's default routes.
	Routers []netip.Addr
}

// Pair is the measurement of the path from one host to another. If both directions were measured, the worse value counts.
type Pair struct {
	From, To string
	P50, P99 time.Duration
	Probes   int // answered; 0: no round trip was measured
	MTU      int // 0: not measured
}

// Verdict is the result of one check.
type Verdict = etcdtune.Verdict

// Options are the operator's choices that are not in the inventory.
type Options struct {
	// Redecide replaces the earlier timers, MTU, round-trip time, leader and version with what is observed now.
	// Addresses, names and the first host stay in any case.
	Redecide bool
	// Upgrade allows a version other than the cluster's. The target is the version that is offered or installed.
	Upgrade bool
}

// Decide derives the Decisions from a valid inventory and the observations, and does not modify its arguments.
// earlier holds the decisions of the existing cluster, and is nil for a new cluster.
// The verdicts are sorted, the most severe first. If one has the level etcdtune.Refuse, the decisions must not be applied.
func Decide(inv *inventory.Inventory, o Observed, earlier *Decisions, opt Options) (Decisions, []Verdict) {
	d := &decider{inv: inv, observed: o, earlier: earlier, redecide: opt.Redecide, upgrade: opt.Upgrade}
	d.out = Decisions{Format: Format, Cluster: inv.Cluster.Name, InventoryHash: Hash(inv)}
	d.addresses()
	d.keepLent() // reserves the pod ranges of the lent nodes
	d.blocks()   // allocates the pod blocks and ranges
	d.second()   // does the same in the second address family of a dual-stack cluster
	d.certSANs()
	d.exposure()
	d.labels()
	d.versions()
	d.etcd()
	d.paths()
	d.warnOfManualRoutes()
	d.routedSites()
	slices.SortStableFunc(d.verdicts, func(a, b Verdict) int { return int(b.Level) - int(a.Level) })
	return d.out, d.verdicts
}

// decider holds the inputs and results of one call of Decide. Each of the methods that Decide calls fills a part of out,
// and may read the parts that earlier methods have filled. A refusal adds a verdict and does not stop the other methods.
type decider struct {
	inv      *inventory.Inventory
	observed Observed
	earlier  *Decisions // nil for a new cluster
	redecide bool       // Options.Redecide
	upgrade  bool       // Options.Upgrade
	out      Decisions
	verdicts []Verdict
}

func (d *decider) refuse(reason, fix string) {
	d.verdicts = append(d.verdicts, Verdict{Level: etcdtune.Refuse, Reason: reason, Fix: fix})
}

func (d *decider) warn(reason, fix string) {
	d.verdicts = append(d.verdicts, Verdict{Level: etcdtune.Warn, Reason: reason, Fix: fix})
}

// immutable returns the value of a setting that cannot change once the cluster is built. If the inventory wants another
// value than the cluster has, immutable adds a refusal and returns the old value.
func immutable[T comparable](d *decider, what string, old, wanted T) T {
	if d.earlier == nil || old == wanted {
		return wanted
	}
	d.refuse(fmt.Sprintf("%s of the cluster is %v, which cannot be changed, and the inventory wants %v", what, old, wanted), fmt.Sprintf("%v in the inventory, or a new cluster", old))
	return old
}

// addresses copies the endpoint, the address ranges and the DNS domain from the inventory. Neither they nor the
// cluster's name can change later.
func (d *decider) addresses() {
	c := &d.inv.Cluster
	var old Decisions
	if d.earlier != nil {
		old = *d.earlier
	}
	port := uint16(ProxyPort)
	if c.Endpoint == inventory.EndpointHAProxy {
		port = HAProxyPort
	}
	immutable(d, "the name", old.Cluster, c.Name) // only checks; Decide has set the name
	d.out.Endpoint = immutable(d, "the endpoint", old.Endpoint, Endpoint{c.EndpointName(), port})
	d.out.PodSupernet = immutable(d, "podSupernet", old.PodSupernet, c.PodSupernet)
	d.out.ServiceSubnet = immutable(d, "serviceSubnet", old.ServiceSubnet, c.ServiceSubnet)
	d.out.DNSDomain = immutable(d, "dnsDomain", old.DNSDomain, c.DNSDomain)
	d.out.DNSService = dnsAddress(d.out.ServiceSubnet)
}

// certSANs collects the names and addresses for the certificates of the API servers. Earlier entries are never removed.
func (d *decider) certSANs() {
	sans := []string{d.out.Endpoint.Name, "localhost", "127.0.0.1", "::1"}
	for _, h := range d.inv.Hosts {
		if h.Is(inventory.ControlPlane) || h.Is(inventory.LoadBalancer) {
			sans = append(sans, h.Name, h.NodeIP.String())
			if h.SecondIP.IsValid() {
				sans = append(sans, h.SecondIP.String())
			}
		}
	}
	sans = append(sans, d.inv.Cluster.ExternalNames...)
	if d.earlier == nil {
		d.out.CertSANs = unique(sans)
		return
	}
	d.out.CertSANs = unique(slices.Concat(d.earlier.CertSANs, sans))
}

// exposure decides whether a packet filter limits what the members of the mesh serve outside the mesh. A nil Exposed
// means no filter. A new cluster with members gets the filter, and a cluster that has the filter keeps it. A cluster that
// was built without the filter gets it only if the inventory has the key expose, because clients may depend on open ports.
func (d *decider) exposure() {
	isNew := d.earlier == nil && len(d.observed.Running.Kubelets) == 0
	isFiltered := d.earlier != nil && d.earlier.Exposed != nil
	hasKey := d.inv.Cluster.Expose != nil
	isNewWithMembers := isNew && len(d.inv.Members()) > 0
	if isFiltered || hasKey || isNewWithMembers {
		d.out.Exposed = d.inv.Cluster.Exposure()
	}
}

// unique drops repetitions and keeps the order.
func unique(list []string) []string {
	var out []string
	for _, s := range list {
		if !slices.Contains(out, s) {
			out = append(out, s)
		}
	}
	return out
}

// Labels that a node gets from its site.
const (
	regionLabel = "topology.kubernetes.io/region"
	zoneLabel   = "topology.kubernetes.io/zone"
)

// SiteLabels returns the labels of the nodes of a site: region, zone and geography.
func SiteLabels(s *inventory.Site) map[string]string {
	labels := s.Geography.Labels()
	labels[regionLabel], labels[zoneLabel] = s.Region, s.Zone
	return labels
}

// labels gives each node the labels of its site and its own labels.
func (d *decider) labels() {
	d.out.Labels = map[string]map[string]string{}
	for _, h := range d.inv.Nodes() {
		labels := map[string]string{}
		if s := d.inv.Site(h.Site); s != nil {
			labels = SiteLabels(s)
		}
		maps.Copy(labels, h.Labels) // may replace the geography; the inventory refuses region and zone on a host
		d.out.Labels[h.Name] = labels
	}
}
