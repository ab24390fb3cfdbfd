package preflight

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// Finding is something that keeps the cluster from working, or may.
type Finding struct {
	// ID names the kind; it is stable.
	ID       string   `json:"id"`
	Severity Severity `json:"severity"`
	// Hosts are those that the finding concerns, in the order of the inventory; empty
	// for one of the inventory itself.
	Hosts []string `json:"hosts,omitempty"`
	// Pairs are the directions that it concerns, for a finding of the network.
	Pairs []Direction `json:"pairs,omitempty"`
	// Text is the cause in one sentence. Fix is the command or action that removes the cause.
	Text string `json:"text"`
	Fix  string `json:"cure"`
}

// Direction is the path from one host to another.
type Direction struct {
	From string `json:"from"`
	To   string `json:"to"`
}

// Severity ranks a finding.
type Severity string

// The severities.
const (
	SeverityError   Severity = "fault"   // blocks the installation until it is fixed
	SeverityWarning Severity = "warning" // the cluster works, less well or less surely
	SeverityNote    Severity = "note"    // worth to know
)

func (s Severity) rank() int {
	return slices.Index([]Severity{SeverityError, SeverityWarning, SeverityNote}, s)
}

// Findings evaluates a report, and returns the most severe finding first. The result depends only on the report and
// the inventory. If all pairs of hosts between two sites have the same problem, one finding names the two sites.
func Findings(r *Report, inv *inventory.Inventory) []Finding {
	ck := newChecker(r, inv)
	ck.inventory()
	ck.unreachable()
	for i := range inv.Hosts {
		ck.host(&inv.Hosts[i])
	}
	ck.duplicates()
	ck.overlaps()
	ck.mesh()
	ck.network()
	ck.clocks()
	ck.firewalls()
	for i := range ck.findings {
		if ck.findings[i].Severity == SeverityError && ck.isInstalled(ck.findings[i]) {
			ck.findings[i].Severity = SeverityWarning
		}
		ck.findings[i].Text, ck.findings[i].Fix = plain(ck.findings[i].Text), plain(ck.findings[i].Fix)
	}
	slices.SortStableFunc(ck.findings, func(a, b Finding) int {
		return cmp.Or(a.Severity.rank()-b.Severity.rank(), strings.Compare(a.ID, b.ID))
	})
	return ck.findings
}

// checker collects findings.
type checker struct {
	report  *Report
	inv     *inventory.Inventory
	order   map[string]int // place of a host in the inventory
	pairs   map[Direction]*Pair
	reports map[string]*HostReport
	ours    bool               // this cluster exists, so routes inside podSupernet can be its own
	shared  bool               // a gateway has the route set of another cluster
	lost    map[string]bool    // sites of which no host answers
	byKey   map[findingKey]int // index in findings
	// unannounced are the hosts that no other site can reach, which is a finding of its own.
	unannounced map[string]bool
	// partitioned are pairs of sites whose gateways do not reach each other, which is one too.
	partitioned map[[2]string]bool
	findings    []Finding
}

func newChecker(r *Report, inv *inventory.Inventory) *checker {
	ck := &checker{
		report: r, inv: inv, order: make(map[string]int), pairs: make(map[Direction]*Pair), reports: make(map[string]*HostReport),
		byKey: make(map[findingKey]int), unannounced: make(map[string]bool), partitioned: make(map[[2]string]bool),
	}
	for i := range inv.Hosts {
		ck.order[inv.Hosts[i].Name] = i
		ck.reports[inv.Hosts[i].Name] = &HostReport{Name: inv.Hosts[i].Name, Site: inv.Hosts[i].Site, Error: "not checked"}
	}
	for i := range r.Hosts {
		h := &r.Hosts[i]
		if _, known := ck.order[h.Name]; known {
			ck.reports[h.Name] = h
			ck.noteClusters(inv.Host(h.Name), h.Facts)
		}
	}
	for i := range r.Pairs {
		p := &r.Pairs[i]
		if inv.Host(p.From) != nil && inv.Host(p.To) != nil {
			ck.pairs[Direction{p.From, p.To}] = p
		}
	}
	return ck
}

// noteClusters records which clusters a host serves. A journal alone is no sign of this cluster on a host with meshd:
// the journal may be that of another cluster on the same gateway, or may only record that the host joined the mesh.
func (ck *checker) noteClusters(h *inventory.Host, f *facts.Facts) {
	if f == nil {
		return
	}
	own := podnet.RouteSetName(ck.inv.Cluster.Name)
	ck.ours = ck.ours || h.IsNode() && (f.Member || f.Ours && f.Mesh == nil) || slices.Contains(f.RouteSets, own)
	ck.shared = ck.shared || slices.ContainsFunc(f.RouteSets, func(name string) bool { return name != own })
}

// add notes a finding of hosts.
func (ck *checker) add(id string, s Severity, hosts []string, text, fix string) {
	slices.SortFunc(hosts, func(a, b string) int { return ck.order[a] - ck.order[b] })
	ck.findings = append(ck.findings, Finding{ID: id, Severity: s, Hosts: slices.Compact(hosts), Text: text, Fix: fix})
}

// inventory runs the checks that need no measurement.
func (ck *checker) inventory() {
	if sites := ck.controlPlaneSites(); len(sites) == 2 {
		ck.add(TwoSites, SeverityError, nil,
			fmt.Sprintf("the control planes are in two sites, %s and %s: etcd loses quorum when the site with more members is lost", sites[0], sites[1]),
			"in the inventory, give the role control-plane to a host in a third site, or only to hosts of one site")
	}
}

func (ck *checker) controlPlaneSites() []string {
	var sites []string
	for _, h := range ck.inv.With(inventory.ControlPlane) {
		if !slices.Contains(sites, h.Site) {
			sites = append(sites, h.Site)
		}
	}
	return sites
}

// plain takes what moves the cursor, or worse, out of text that hosts have sent.
func plain(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return -1
		}
		return r
	}, text)
}

// list joins names: "a, b and c"; of many, the first ones are named.
func list(names []string) string {
	const shown = 6
	if len(names) > shown+1 {
		return textfmt.List(names, shown)
	}
	return textfmt.Enumerate(names, "and")
}
