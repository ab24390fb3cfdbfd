package preflight

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// Finding is a problem that prevents the cluster from working, or may do so.
type Finding struct {
	// ID is the check that has found the problem.
	ID       check.Check `json:"id"`
	Severity Severity    `json:"severity"`
	// Hosts are the hosts that the finding concerns, in the order of the inventory. Hosts is empty for a finding about the
	// inventory itself.
	Hosts []string `json:"hosts,omitempty"`
	// Pairs are the directions that a finding about the network concerns.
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
	SeverityWarning Severity = "warning" // the cluster works, but more slowly or less reliably
	SeverityNote    Severity = "note"    // only information
)

// rank orders the severities: the most severe has the lowest rank.
func (s Severity) rank() int {
	return slices.Index([]Severity{SeverityError, SeverityWarning, SeverityNote}, s)
}

// Findings evaluates a report, and returns the most severe finding first. The result depends only on the report and
// the inventory. If all pairs of hosts between two sites have the same problem, one finding names the two sites.
func Findings(r *Report, inv *inventory.Inventory) []Finding {
	ck := newChecker(r, inv)
	// The order of the checks matters. A later check omits what an earlier finding explains, and checkFirewalls reads the
	// findings of the other checks.
	ck.checkInventory()
	ck.checkUnreachable()
	for i := range inv.Hosts {
		ck.checkHost(&inv.Hosts[i])
	}
	ck.checkDuplicates()
	ck.checkOverlaps()
	ck.checkMesh()
	ck.checkNetwork()
	ck.checkClocks()
	ck.checkFirewalls()
	for i := range ck.findings {
		f := &ck.findings[i]
		// An unmet precondition of the installation must not block a cluster that is installed already.
		if f.Severity == SeverityError && ck.isOnlyAdvice(*f) {
			f.Severity = SeverityWarning
		}
		f.Text, f.Fix = plain(f.Text), plain(f.Fix)
	}
	slices.SortStableFunc(ck.findings, func(a, b Finding) int {
		return cmp.Or(a.Severity.rank()-b.Severity.rank(), strings.Compare(a.ID.String(), b.ID.String()))
	})
	return ck.findings
}

// checker evaluates one report, and collects the findings.
type checker struct {
	report          *Report
	inv             *inventory.Inventory
	order           map[string]int         // the index of each host in the inventory, by name
	pairs           map[Direction]*Pair    // the measurements between hosts of the inventory
	reports         map[string]*HostReport // by name; every host of the inventory has an entry
	clusterExists   bool                   // this cluster exists, so routes inside podSupernet can be its own
	gatewayIsShared bool                   // a gateway also routes the pods of another cluster
	absentSites     map[string]bool        // the sites of which no host answers, or of which the run skips all hosts
	byKey           map[findingKey]int     // the index in findings of each finding that addOrMerge has added
	// unannounced has the hosts whose address no gateway announces. A missing path to such a host needs no further finding.
	unannounced map[string]bool
	// partitioned has the pairs of sites where no gateway of the first site reaches the second site. A missing path between
	// such sites needs no further finding.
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

// noteClusters updates ck.clusterExists and ck.gatewayIsShared from the facts of one host. A cluster puts its pod routes into
// meshd as a named route set, so the route sets of a gateway show which clusters it serves.
//
// A node also shows that this cluster exists, if kubeadm has run there or if the node has a journal. On a host with meshd,
// a journal is not enough: it may belong to another cluster on the same gateway, or only record the join of the mesh.
func (ck *checker) noteClusters(h *inventory.Host, f *facts.Facts) {
	if f == nil {
		return
	}
	own := podnet.RouteSetName(ck.inv.Cluster.Name)
	installedNode := h.IsNode() && (f.Member || (f.Ours && f.Mesh == nil))
	ck.clusterExists = ck.clusterExists || installedNode || slices.Contains(f.RouteSets, own)
	ck.gatewayIsShared = ck.gatewayIsShared || slices.ContainsFunc(f.RouteSets, func(name string) bool { return name != own })
}

// add adds a finding about some hosts. It sorts hosts in place.
func (ck *checker) add(id check.Check, s Severity, hosts []string, text, fix string) {
	slices.SortFunc(hosts, func(a, b string) int { return ck.order[a] - ck.order[b] })
	ck.findings = append(ck.findings, Finding{ID: id, Severity: s, Hosts: slices.Compact(hosts), Text: text, Fix: fix})
}

// findingKey is a finding without the name of its host. Hosts whose findings have the same key share one finding.
type findingKey struct {
	id       check.Check
	severity Severity
	text     string
	fix      string
}

// addOrMerge adds a finding for the named host. If another host has the same finding, it adds the name to that finding.
func (ck *checker) addOrMerge(key findingKey, name string) {
	if i, ok := ck.byKey[key]; ok {
		f := &ck.findings[i]
		if !slices.Contains(f.Hosts, name) {
			f.Hosts = append(f.Hosts, name)
		}
		others := f.Hosts[1:]
		f.Text = fmt.Sprintf("%s %s (also %s)", f.Hosts[0], key.text, list(others))
		f.Fix = fmt.Sprintf("on %s: %s", list(f.Hosts), key.fix)
		return
	}
	ck.byKey[key] = len(ck.findings)
	ck.add(key.id, key.severity, []string{name}, name+" "+key.text, "on "+name+": "+strings.TrimSpace(key.fix))
}

// InventoryFindings converts the errors of an invalid inventory to findings.
func InventoryFindings(found inventory.Faults) []Finding {
	findings := make([]Finding, len(found))
	for i, f := range found {
		want := f.Want
		f.Want = "" // the expected value belongs in the fix, and not in the text of f.Error
		findings[i] = Finding{ID: check.Inventory, Severity: SeverityError, Text: plain(f.Error()),
			Fix: plain(fmt.Sprintf("in line %d of %s: %s", f.Line, f.File, want))}
		if want == "" || f.Line == 0 {
			findings[i].Fix = plain(strings.TrimSuffix(fmt.Sprintf("correct %s: %s", f.File, want), ": "))
		}
	}
	return findings
}

// checkInventory runs the checks that need no measurement.
func (ck *checker) checkInventory() {
	if sites := ck.controlPlaneSites(); len(sites) == 2 {
		ck.add(check.QuorumTwoSites, SeverityError, nil,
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

// plain removes the unprintable characters from a text that a host has sent, so that the text cannot control the terminal.
func plain(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return -1
		}
		return r
	}, text)
}

// list joins names as "a, b and c". A long list is cut after its first names.
func list(names []string) string {
	const shown = 6
	if len(names) > shown+1 {
		return textfmt.List(names, shown)
	}
	return textfmt.Enumerate(names, "and")
}

// round rounds a duration to a precision that suits a message.
func round(d time.Duration) time.Duration {
	switch a := d.Abs(); {
	case a >= 10*time.Second:
		return d.Round(time.Second)
	case a >= time.Second:
		return d.Round(100 * time.Millisecond)
	case a >= 10*time.Millisecond:
		return d.Round(time.Millisecond)
	default:
		return d.Round(10 * time.Microsecond)
	}
}
