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

// These are the bounds of the MTU in bytes: the minimum of IPv6 (RFC 8200, section 5), and the size of the largest
// IPv4 packet.
const (
	MinMTU = 1280
	maxMTU = 65535
	// ethernetMTU is the fallback if neither a path nor a link gives an MTU.
	ethernetMTU = 1500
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
	d.keepLent()
	d.blocks()
	d.second()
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
	immutable(d, "the name", old.Cluster, c.Name)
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

// exposure follows the inventory. A cluster that was built without a filter gets the filter only with the key expose, because
// clients may depend on its open ports.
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

// etcd decides the timers, the first host and the leader. An existing cluster keeps its first host, and without
// redecide also its timers and its leader. A host that has left the control planes is replaced in either role.
func (d *decider) etcd() {
	in := etcdtune.Input{Heartbeat: d.inv.Cluster.Etcd.Heartbeat, Election: d.inv.Cluster.Etcd.Election, AcceptSlow: d.inv.Cluster.Etcd.AcceptSlow}
	for _, h := range d.inv.With(inventory.ControlPlane) {
		in.Members = append(in.Members, etcdtune.Member{Host: h.Name, Site: h.Site, Fsync: d.observed.Hosts[h.Name].Fsync})
		d.out.ControlPlanes = append(d.out.ControlPlanes, h.Name)
	}
	for _, p := range d.observed.Pairs {
		in.Pairs = append(in.Pairs, etcdtune.Pair{A: p.From, B: p.To, P50: p.P50, P99: p.P99, Probes: p.Probes})
	}
	in.Running = !d.addsControlPlane()
	r := etcdtune.Evaluate(in)
	d.out.EtcdHeartbeat, d.out.EtcdElection = r.Heartbeat, r.Election
	d.out.First, d.out.Leader = r.Leader, r.Leader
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

// checkEtcd adds the verdicts of etcdtune. If etcd stays as it is, a refusal becomes a warning, because the existing
// cluster runs regardless of a new measurement.
func (d *decider) checkEtcd(r etcdtune.Result) {
	unchanged := !d.redecide && !d.addsControlPlane()
	if unchanged && len(d.observed.Pairs) == 0 {
		return // nothing was measured, and no measurement is needed
	}
	for _, v := range r.Verdicts {
		if unchanged {
			v.Level = min(v.Level, etcdtune.Warn)
		}
		d.verdicts = append(d.verdicts, v)
	}
}

// keepTimers keeps the earlier timers. It warns if the inventory sets other timers, or if the timers that follow from
// the measurement r have drifted from the earlier timers.
func (d *decider) keepTimers(r etcdtune.Result) {
	old := d.earlier
	d.out.EtcdHeartbeat, d.out.EtcdElection = old.EtcdHeartbeat, old.EtcdElection
	wanted := d.inv.Cluster.Etcd
	wantsOtherHeartbeat := wanted.Heartbeat > 0 && wanted.Heartbeat != old.EtcdHeartbeat
	wantsOtherElection := wanted.Election > 0 && wanted.Election != old.EtcdElection
	measured := r.Worst.A != ""
	drifted := measured && (hasDrifted(old.EtcdHeartbeat, r.Heartbeat) || hasDrifted(old.EtcdElection, r.Election))
	if wantsOtherHeartbeat || wantsOtherElection || drifted {
		d.warn(fmt.Sprintf("etcd has a heartbeat of %s and an election timeout of %s, and now %s and %s would be chosen", old.EtcdHeartbeat, old.EtcdElection, r.Heartbeat, r.Election),
			"kubeinit apply --redecide")
	}
}

// hasDrifted reports whether the timer now is outside the tolerance around the decided timer.
func hasDrifted(decided, now time.Duration) bool {
	return float64(now) > longer*float64(decided) || float64(now) < shorter*float64(decided)
}

// paths decides the MTU and the round-trip time from the paths between the nodes. An existing cluster keeps both values
// unless redecide is set.
func (d *decider) paths() {
	node := map[string]bool{}
	for _, h := range d.inv.Nodes() {
		node[h.Name] = true
	}
	lowest := Pair{}
	for _, p := range d.observed.Pairs {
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

// mtu decides the MTU of the pods. lowest is the path with the smallest MTU, or the zero Pair if no path MTU was
// measured. A cluster of one node has no path, and uses the MTU of that node's link.
func (d *decider) mtu(lowest Pair, nodes int) {
	keep := d.earlier != nil && !d.redecide
	switch {
	case lowest.MTU > 0:
		d.out.MTU = min(lowest.MTU, maxMTU)
	case keep:
		d.out.MTU = d.earlier.MTU
	case nodes > 1:
		d.out.MTU = ethernetMTU
		d.refuse("no path MTU was measured between nodes", "check these nodes in the matrix of kubeinit check")
	default:
		d.out.MTU = ethernetMTU
		if link := d.observed.Hosts[d.inv.Nodes()[0].Name].LinkMTU; link >= MinMTU && link <= maxMTU {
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

// versions decides the version of Kubernetes. The inventory's version may lack the patch, which the installed or the
// offered programs then supply. During an upgrade, Rollout checks the change of version. Otherwise a change is refused.
func (d *decider) versions() {
	wanted := d.inv.Cluster.Version
	d.out.Versions.Kubernetes = wanted
	if d.inv.Cluster.Source == inventory.SourcePreinstalled {
		d.useInstalled(wanted)
	} else if d.observed.Offered != "" {
		d.useOffered(wanted)
	}
	if d.upgrade {
		if v := CheckUpgrade(d.inv, d.observed.Running, d.out.Versions.Kubernetes); v != nil {
			d.verdicts = append(d.verdicts, *v)
		}
		return
	}
	v := CheckSameVersion(d.inv, d.observed.Running, d.earlier, d.redecide)
	if v == nil && d.earlier != nil && matches(d.observed.Offered, wanted) {
		// The inventory's version fits the cluster, but the source may offer another patch than the cluster runs.
		v = checkOffered(d.observed.Offered, d.inv, d.observed.Running, d.earlier, d.redecide)
	}
	if v != nil {
		d.verdicts = append(d.verdicts, *v)
	}
	d.keepVersion(wanted)
}

// keepVersion sets the version of a run that is not an upgrade. With redecide, it records the version that the API
// servers run, if that version matches wanted. Otherwise it keeps an earlier version that has a patch, and warns if the
// hosts have another version.
func (d *decider) keepVersion(wanted string) {
	running := d.observed.Running.onlyInventory(d.inv)
	runs := running.apiServerVersion()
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
	if sameVersion(old, wanted) && hasPatch(old) && hasPatch(now) && now != old {
		d.warn(fmt.Sprintf("the cluster was built with Kubernetes %s, but the hosts now have %s", old, now), "kubeinit apply --redecide, if it was upgraded")
	}
	if hasPatch(old) {
		d.out.Versions.Kubernetes = old
	}
}

// useOffered takes the version of the bundle or package repository, which must match wanted.
func (d *decider) useOffered(wanted string) {
	if !matches(d.observed.Offered, wanted) {
		d.refuse(fmt.Sprintf("source %s has Kubernetes %s, and the inventory wants %s", d.inv.Cluster.Source, d.observed.Offered, wanted),
			"a bundle or package repository with that version, or another version")
		return
	}
	d.out.Versions.Kubernetes = d.observed.Offered
}

// useInstalled takes the version that is preinstalled on the control planes. All control planes must have the same
// version, which must match wanted, and no worker may have a newer version.
func (d *decider) useInstalled(wanted string) {
	version, from := "", ""
	for _, h := range d.inv.With(inventory.ControlPlane) {
		v := d.observed.Hosts[h.Name].Kubernetes
		switch {
		case v == "":
			d.refuseNoKubeadm(h.Name)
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
		v := d.observed.Hosts[h.Name].Kubernetes
		switch {
		case h.Is(inventory.ControlPlane): // checked above
		case v == "":
			d.refuseNoKubeadm(h.Name)
		case compare(v, version) > 0:
			d.refuse(fmt.Sprintf("%s has Kubernetes %s, and no node may be newer than the control planes with %s", h.Name, v, version), "install "+version+" there")
		case v != version:
			d.warn(fmt.Sprintf("%s has Kubernetes %s, and the control planes have %s", h.Name, v, version), "install "+version+" there")
		}
	}
}

// refuseNoKubeadm refuses a host without kubeadm, unless the facts of that host were not gathered.
func (d *decider) refuseNoKubeadm(host string) {
	if _, seen := d.observed.Hosts[host]; seen {
		d.refuse(host+" has no kubeadm, and source is preinstalled", "install it there, or source: bundle or apt")
	}
}

// matches reports whether version is the wanted version. If wanted has no patch, every patch of it matches.
func matches(version, wanted string) bool {
	if version == wanted {
		return true
	}
	return !hasPatch(wanted) && minor(version) == wanted
}

// hasPatch reports whether a version has a patch number.
func hasPatch(version string) bool { return strings.Count(version, ".") >= 2 }

// minor returns "1.37" for "1.37.2".
func minor(version string) string {
	parts := strings.SplitN(version, ".", 3)
	return strings.Join(parts[:min(2, len(parts))], ".")
}

// compare orders versions by their numbers. It ignores a suffix such as "-rc.1". An invalid version counts as 0.0.0.
func compare(a, b string) int {
	first, _ := semver.Parse(a)
	second, _ := semver.Parse(b)
	return first.Compare(second)
}
