package plan

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/etcdtune"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// Bounds of the MTU in bytes: what IPv6 needs (RFC 8200, section 5), and the
// length of the longest IPv4 packet.
const (
	MinMTU = 1280
	maxMTU = 65535
	// plainMTU is that of Ethernet, for a cluster of one node.
	plainMTU = 1500
)

// Measured timers may be a quarter longer than the decided ones, or half as long, without a warning. The round-trip
// time of a path varies that much within a day.
const (
	longer  = 1.25
	shorter = 0.5
)

// Observed holds the facts about the hosts and the measurements of the paths.
type Observed struct {
	Hosts map[string]HostFacts
	Pairs []Pair
	// Running is what the cluster runs, if there is one.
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

// Pair is what was measured from one host to another. Where both directions
// were measured, the worse one counts.
type Pair struct {
	From, To string
	P50, P99 time.Duration
	Probes   int // answered; 0: no round trip was measured
	MTU      int // 0: not measured
}

// Verdict is the result of one check.
type Verdict = etcdtune.Verdict

// Options are wishes beside the inventory.
type Options struct {
	// Redecide takes over what is measured now: timers, MTU, round trip, leader
	// and version. Addresses, names and the first host stay in any case.
	Redecide bool
	// Upgrade lets the version be another one than that of the cluster: what is offered,
	// or installed, is where it leads.
	Upgrade bool
}

// Decide decides. inv is valid. earlier are the decisions of the cluster that
// exists; nil if there is none. Nothing that is passed is changed. The verdicts
// are in the order of the heaviest first; if one is etcdtune.Refuse, nothing
// must be built on the decisions.
func Decide(inv *inventory.Inventory, o Observed, earlier *Decisions, opt Options) (Decisions, []Verdict) {
	d := &decider{inv: inv, seen: o, earlier: earlier, redecide: opt.Redecide, upgrade: opt.Upgrade}
	d.out = Decisions{Format: Format, Cluster: inv.Cluster.Name, InventoryHash: Hash(inv)}
	d.addresses()
	d.keepLent()
	d.blocks()
	d.second()
	d.names()
	d.exposure()
	d.labels()
	d.versions()
	d.etcd()
	d.paths()
	d.foreign()
	d.routedSites()
	slices.SortStableFunc(d.verdicts, func(a, b Verdict) int { return int(b.Level) - int(a.Level) })
	return d.out, d.verdicts
}

// decider makes one set of decisions.
type decider struct {
	inv      *inventory.Inventory
	seen     Observed
	earlier  *Decisions
	redecide bool
	upgrade  bool
	out      Decisions
	verdicts []Verdict
}

func (d *decider) refuse(reason, fix string) {
	d.verdicts = append(d.verdicts, Verdict{Level: etcdtune.Refuse, Reason: reason, Fix: fix})
}

func (d *decider) warn(reason, fix string) {
	d.verdicts = append(d.verdicts, Verdict{Level: etcdtune.Warn, Reason: reason, Fix: fix})
}

// kept refuses another value than the one that the cluster was built with.
func kept[T comparable](d *decider, what string, old, wanted T) T {
	if d.earlier == nil || old == wanted {
		return wanted
	}
	d.refuse(fmt.Sprintf("%s of the cluster is %v, which cannot be changed, and the inventory wants %v", what, old, wanted), fmt.Sprintf("%v in the inventory, or a new cluster", old))
	return old
}

// addresses takes what the inventory says, once and for all.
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
	kept(d, "the name", old.Cluster, c.Name)
	d.out.Endpoint = kept(d, "the endpoint", old.Endpoint, Endpoint{c.EndpointName(), port})
	d.out.PodSupernet = kept(d, "podSupernet", old.PodSupernet, c.PodSupernet)
	d.out.ServiceSubnet = kept(d, "serviceSubnet", old.ServiceSubnet, c.ServiceSubnet)
	d.out.DNSDomain = kept(d, "dnsDomain", old.DNSDomain, c.DNSDomain)
	d.out.DNSService = tenth(d.out.ServiceSubnet)
}

// names collects what certificates of API servers are to be valid for. Names
// that they have already stay.
func (d *decider) names() {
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

// exposure follows the inventory. A cluster that was built without a filter gets the filter only with the key expose, because
// clients may depend on its open ports.
func (d *decider) exposure() {
	isNew := d.earlier == nil && len(d.seen.Running.Kubelets) == 0
	isFiltered := d.earlier != nil && d.earlier.Exposed != nil
	hasKey := d.inv.Cluster.Expose != nil
	if isFiltered || hasKey || isNew && len(d.inv.Members()) > 0 {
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

func (d *decider) labels() {
	d.out.Labels = map[string]map[string]string{}
	for _, h := range d.inv.Nodes() {
		labels := map[string]string{}
		if s := d.inv.Site(h.Site); s != nil {
			labels = SiteLabels(s)
		}
		maps.Copy(labels, h.Labels) // may replace the geography; region and zone are refused there
		d.out.Labels[h.Name] = labels
	}
}

// etcd decides the timers, the first host and the leader.
func (d *decider) etcd() {
	in := etcdtune.Input{Heartbeat: d.inv.Cluster.Etcd.Heartbeat, Election: d.inv.Cluster.Etcd.Election, AcceptSlow: d.inv.Cluster.Etcd.AcceptSlow}
	for _, h := range d.inv.With(inventory.ControlPlane) {
		in.Members = append(in.Members, etcdtune.Member{Host: h.Name, Site: h.Site, Fsync: d.seen.Hosts[h.Name].Fsync})
		d.out.ControlPlanes = append(d.out.ControlPlanes, h.Name)
	}
	for _, p := range d.seen.Pairs {
		in.Pairs = append(in.Pairs, etcdtune.Pair{A: p.From, B: p.To, P50: p.P50, P99: p.P99, Probes: p.Probes})
	}
	in.Running = !d.addsControlPlane()
	r := etcdtune.Evaluate(in)
	d.out.EtcdHeartbeat, d.out.EtcdElection, d.out.First, d.out.Leader = r.Heartbeat, r.Election, r.Leader, r.Leader
	d.checkEtcd(r)
	if d.earlier == nil {
		return
	}
	if slices.Contains(d.out.ControlPlanes, d.earlier.First) {
		d.out.First = d.earlier.First
	}
	if d.redecide {
		return
	}
	d.keepTimers(r)
	if slices.Contains(d.out.ControlPlanes, d.earlier.Leader) {
		d.out.Leader = d.earlier.Leader
	}
}

// addsControlPlane reports whether etcd gets a member that the earlier decisions lack.
func (d *decider) addsControlPlane() bool {
	if d.earlier == nil {
		return true
	}
	return slices.ContainsFunc(d.out.ControlPlanes, func(name string) bool { return !slices.Contains(d.earlier.ControlPlanes, name) })
}

// checkEtcd passes on the verdicts of etcdtune. New measurements never cause an existing cluster to be refused,
// because that cluster runs in any case.
func (d *decider) checkEtcd(r etcdtune.Result) {
	exists := !d.redecide && !d.addsControlPlane()
	if exists && len(d.seen.Pairs) == 0 {
		return // nothing was measured, and nothing has to be
	}
	for _, v := range r.Verdicts {
		if exists {
			v.Level = min(v.Level, etcdtune.Warn)
		}
		d.verdicts = append(d.verdicts, v)
	}
}

// keepTimers takes the earlier timers, and says if they do not fit any more.
func (d *decider) keepTimers(r etcdtune.Result) {
	old := d.earlier
	d.out.EtcdHeartbeat, d.out.EtcdElection = old.EtcdHeartbeat, old.EtcdElection
	wanted := d.inv.Cluster.Etcd
	wish := wanted.Heartbeat > 0 && wanted.Heartbeat != old.EtcdHeartbeat || wanted.Election > 0 && wanted.Election != old.EtcdElection
	measured := r.Worst.A != ""
	if wish || measured && (left(old.EtcdHeartbeat, r.Heartbeat) || left(old.EtcdElection, r.Election)) {
		d.warn(fmt.Sprintf("etcd has a heartbeat of %s and an election timeout of %s, and now %s and %s would be chosen", old.EtcdHeartbeat, old.EtcdElection, r.Heartbeat, r.Election),
			"kubeinit apply --redecide")
	}
}

// left says whether a value has left the tolerance around the decided one.
func left(decided, now time.Duration) bool {
	return float64(now) > longer*float64(decided) || float64(now) < shorter*float64(decided)
}

// paths makes the decisions that depend on the paths between nodes.
func (d *decider) paths() {
	node := map[string]bool{}
	for _, h := range d.inv.Nodes() {
		node[h.Name] = true
	}
	lowest := Pair{}
	for _, p := range d.seen.Pairs {
		if !node[p.From] || !node[p.To] || p.From == p.To {
			continue
		}
		if p.MTU > 0 && (lowest.MTU == 0 || p.MTU < lowest.MTU) {
			lowest = p
		}
		if p.Probes > 0 {
			d.out.RTT = max(d.out.RTT, p.P50)
		}
	}
	d.mtu(lowest, len(node))
	if d.earlier != nil && !d.redecide {
		d.out.RTT = d.earlier.RTT
	}
}

func (d *decider) mtu(lowest Pair, nodes int) {
	keep := d.earlier != nil && !d.redecide
	switch {
	case lowest.MTU > 0:
		d.out.MTU = min(lowest.MTU, maxMTU)
	case keep:
		d.out.MTU = d.earlier.MTU
	case nodes > 1:
		d.out.MTU = plainMTU
		d.refuse("no path MTU was measured between nodes", "check these nodes in the matrix of kubeinit check")
	default:
		d.out.MTU = plainMTU
		if link := d.seen.Hosts[d.inv.Nodes()[0].Name].LinkMTU; link >= MinMTU && link <= maxMTU {
			d.out.MTU = link
		}
	}
	if lowest.MTU > 0 && lowest.MTU < MinMTU {
		d.out.MTU = MinMTU
		d.refuse(fmt.Sprintf("only packets of %d bytes get from %s to %s, and IPv6 needs %d", lowest.MTU, lowest.From, lowest.To, MinMTU), "a larger MTU between these sites")
	}
	if !keep {
		return
	}
	if lowest.MTU > 0 && lowest.MTU < d.earlier.MTU {
		d.warn(fmt.Sprintf("pods send packets of %d bytes, and only %d get from %s to %s: larger packets can be dropped", d.earlier.MTU, lowest.MTU, lowest.From, lowest.To), "kubeinit apply --redecide")
	}
	d.out.MTU = d.earlier.MTU
}

// versions decides the version of Kubernetes.
func (d *decider) versions() {
	wanted := d.inv.Cluster.Version
	d.out.Versions.Kubernetes = wanted
	if d.inv.Cluster.Source == inventory.SourcePreinstalled {
		d.installed(wanted)
	} else if d.seen.Offered != "" {
		d.offered(wanted)
	}
	if d.upgrade {
		if v := Rollout(d.inv, d.seen.Running, d.out.Versions.Kubernetes); v != nil {
			d.verdicts = append(d.verdicts, *v)
		}
		return
	}
	v := Upgrade(d.inv, d.seen.Running, d.earlier, d.redecide)
	if v == nil && d.earlier != nil && matches(d.seen.Offered, wanted) {
		v = upgradeTo(d.seen.Offered, d.inv, d.seen.Running, d.earlier, d.redecide)
	}
	if v != nil {
		d.verdicts = append(d.verdicts, *v)
	}
	running := d.seen.Running.of(d.inv)
	runs := running.control()
	if d.redecide && matches(runs, wanted) {
		d.out.Versions.Kubernetes = runs
	}
	if d.earlier == nil || d.redecide {
		return
	}
	old, now := d.earlier.Versions.Kubernetes, d.out.Versions.Kubernetes
	if runs != "" {
		now = runs
	}
	if fits(old, wanted) && fixed(old) && fixed(now) && now != old {
		d.warn(fmt.Sprintf("the cluster was built with Kubernetes %s, but the hosts now have %s", old, now), "kubeinit apply --redecide, if it was upgraded")
	}
	if fixed(old) {
		d.out.Versions.Kubernetes = old
	}
}

func (d *decider) offered(wanted string) {
	if !matches(d.seen.Offered, wanted) {
		d.refuse(fmt.Sprintf("source %s has Kubernetes %s, and the inventory wants %s", d.inv.Cluster.Source, d.seen.Offered, wanted), "a bundle or package repository with that version, or another version")
		return
	}
	d.out.Versions.Kubernetes = d.seen.Offered
}

// installed takes the version that the control planes have: it must be one and
// the same, and no node may have a newer one.
func (d *decider) installed(wanted string) {
	version, from := "", ""
	for _, h := range d.inv.With(inventory.ControlPlane) {
		v := d.seen.Hosts[h.Name].Kubernetes
		switch {
		case v == "":
			d.missing(h.Name)
		case !matches(v, wanted):
			d.refuse(fmt.Sprintf("%s has Kubernetes %s, and the inventory wants %s", h.Name, v, wanted), "install that version there, or another version in the inventory")
		case version == "":
			version, from = v, h.Name
		case v != version:
			d.refuse(fmt.Sprintf("%s has Kubernetes %s, and %s has %s: control planes need the same version", h.Name, v, from, version), "install the same version on both")
		}
	}
	if version == "" {
		return
	}
	d.out.Versions.Kubernetes = version
	for _, h := range d.inv.Nodes() {
		v := d.seen.Hosts[h.Name].Kubernetes
		switch {
		case h.Is(inventory.ControlPlane):
		case v == "":
			d.missing(h.Name)
		case compare(v, version) > 0:
			d.refuse(fmt.Sprintf("%s has Kubernetes %s, and no node may be newer than the control planes with %s", h.Name, v, version), "install "+version+" there")
		case v != version:
			d.warn(fmt.Sprintf("%s has Kubernetes %s, and the control planes have %s", h.Name, v, version), "install "+version+" there")
		}
	}
}

// missing refuses a host without kubeadm, unless nothing is known about any.
func (d *decider) missing(host string) {
	if _, seen := d.seen.Hosts[host]; seen {
		d.refuse(host+" has no kubeadm, and source is preinstalled", "install it there, or source: bundle or apt")
	}
}

// matches says whether a version is the wanted one, which may lack the patch.
func matches(version, wanted string) bool {
	return version == wanted || !fixed(wanted) && minor(version) == wanted
}

// fixed says whether a version has a patch.
func fixed(version string) bool { return strings.Count(version, ".") >= 2 }

// minor is "1.37" of "1.37.2".
func minor(version string) string {
	parts := strings.SplitN(version, ".", 3)
	return strings.Join(parts[:min(2, len(parts))], ".")
}

// compare orders versions by their numbers; what follows a number, as in
// "2-rc.1", does not count.
func compare(a, b string) int {
	first, _ := semver.Parse(a)
	second, _ := semver.Parse(b)
	return first.Compare(second)
}
