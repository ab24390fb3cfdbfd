package planetapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/testbed/pattern"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/planet"
)

// Network is a validated Spec. It describes the links between the sites over time.
// All times are times on the timeline, that is, durations since the StartTime of the Status.
type Network struct {
	file        *planet.Planet // the sites and the links, parsed as a planet file
	partitions  []partition
	nats        []NAT
	bottlenecks map[string]Rates // by site
	steps       []time.Duration  // the times of all changes, ascending from 0
}

// partition is a validated Partition. It has either sites or pods.
type partition struct {
	from, until time.Duration // the partition includes the time from, and not the time until
	sites       map[string]bool
	pods        []string
	direction   Direction
}

// forever is the end of a partition that has none, and the latest time that a partition may name.
const forever = 100 * 365 * 24 * time.Hour

// Compile validates the spec. Errors and warnings begin with the field that they are about.
// Package planet validates the sites and the links, so Compile converts that part of the spec to a planet file.
func (s Spec) Compile() (_ *Network, warnings []string, _ error) {
	text, fields := s.planetFile()
	oneSiteWithoutLink := len(s.Sites) == 1 && len(s.Links) == 0
	switch {
	case len(s.Sites) == 0 || oneSiteWithoutLink:
		return nil, nil, fmt.Errorf("spec.sites: %d sites: want 2 to %d, or one site with a link to itself", len(s.Sites), MaxSites)
	case len(s.Sites) > MaxSites:
		return nil, nil, fmt.Errorf("spec.sites: %d sites: want 2 to %d; meshd planet import --pick N takes some of many", len(s.Sites), MaxSites)
	case len(text) > MaxSpecSize:
		return nil, nil, fmt.Errorf("spec.links: %d bytes: want at most %d; use fewer sites or changes", len(text), MaxSpecSize)
	case len(s.Partitions) > MaxPartitions:
		return nil, nil, fmt.Errorf("spec.partitions: %d partitions: want at most %d", len(s.Partitions), MaxPartitions)
	case s.MinPods < 0 || s.MinPods > MaxPods:
		return nil, nil, fmt.Errorf("spec.minPods: %d: want 0 to %d", s.MinPods, MaxPods)
	case s.DelayMode != "" && s.DelayMode != Target && s.DelayMode != Add:
		return nil, nil, fmt.Errorf("spec.delayMode: %.40q: want %s or %s", s.DelayMode, Target, Add)
	}
	file, warnings, err := planet.ParseWithWarnings("spec", text)
	if err != nil {
		return nil, nil, errors.New(linesToFields(err.Error(), fields))
	}
	if err := s.checkLabels(); err != nil {
		return nil, nil, err
	}
	for i, w := range warnings {
		warnings[i] = linesToFields(w, fields)
	}
	if i := slices.IndexFunc(s.Links, func(l Link) bool { return l.Duplicate != "" || l.MTU != "" }); i >= 0 {
		warnings = append(warnings, fmt.Sprintf("spec.links[%d]: duplicate and mtu have no effect between pods; only gateways emulate them", i))
	}
	if unlinked := unlinkedPairs(file); unlinked != "" {
		warnings = append(warnings, "spec.links: pairs of sites without a link get no delay: "+unlinked+"; add their links, or set stretch")
	}
	if len(s.Bottlenecks) > 0 && len(s.Sites) == 1 {
		warnings = append(warnings, "spec.bottlenecks: a bottleneck has no effect within its site; add a second site, or set upload and download of the site")
	}
	n := &Network{file: file, steps: []time.Duration{0, file.Duration}}
	for i := range file.Changes {
		c := &file.Changes[i]
		c.Link.Duplicate, c.Link.MTU = 0, 0 // only gateways emulate these two
		n.steps = append(n.steps, c.At)
	}
	for i, p := range s.Partitions {
		if err := n.addPartition(p); err != nil {
			return nil, nil, fmt.Errorf("spec.partitions[%d].%w", i, err)
		}
	}
	if err := cmp.Or(n.addNATs(s.NATs), n.addBottlenecks(s.Bottlenecks)); err != nil {
		return nil, nil, err
	}
	slices.Sort(n.steps)
	n.steps = slices.DeleteFunc(slices.Compact(n.steps), func(at time.Duration) bool {
		afterEnd := n.Ended(at - 1) // the end itself stays a step
		return at == forever || afterEnd
	})
	return n, warnings, nil
}

// unlinkedPairs returns a text that names the first pairs of different sites that no link mentions, and counts the
// other such pairs. The text is empty if every pair has a delay.
func unlinkedPairs(file *planet.Planet) string {
	if file.Stretch != 0 { // gives every pair a delay
		return ""
	}
	const mostNamed = 3
	n := len(file.Sites)
	index := make(map[string]int)
	for i, s := range file.Sites {
		index[s.Name] = i
	}
	linked := make([]bool, n*n) // the sites a and b, with a <= b, have the element a*n+b
	for _, c := range file.Changes {
		a, b := index[c.From], index[c.To]
		linked[min(a, b)*n+max(a, b)] = true
	}
	var named []string
	count := 0
	for i, ok := range linked {
		if a, b := i/n, i%n; a < b && !ok {
			count++
			if count <= mostNamed {
				named = append(named, file.Sites[a].Name+" and "+file.Sites[b].Name)
			}
		}
	}
	return textfmt.Partial(named, count, ", ", ", and ")
}

// The syntax of labels (Kubernetes: Labels and Selectors).
const labelName = `[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?`

var (
	isLabelKey = pattern.Matcher(`^([a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?/)?` + labelName + `$`)
	// IsLabelValue reports whether a text is valid as the value of a label, and therefore as the name of a site.
	IsLabelValue = pattern.Matcher(`^(` + labelName + `)?$`)
)

// checkLabels refuses a site name or a pod selector that no label of a pod could match.
func (s Spec) checkLabels() error {
	const want = `want ASCII letters and digits, with "-", "_" or "." between them`
	for i, site := range s.Sites {
		if !IsLabelValue(site.Name) {
			return fmt.Errorf("spec.sites[%d]: name %q cannot be the value of the label %s: %s", i, site.Name, LocationLabel, want)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(s.PodSelector.MatchLabels)) {
		if value := s.PodSelector.MatchLabels[key]; !isLabelKey(key) || !IsLabelValue(value) {
			return fmt.Errorf("spec.podSelector.matchLabels: %.70q: %.70q is not a label: %s", key, value, want)
		}
	}
	return nil
}

// planetFile returns the spec as a planet file in JSON, with one site or link on each line.
// fields has the field of the spec for each line, such as spec.links[3].
func (s Spec) planetFile() (text []byte, fields []string) {
	head, _ := json.Marshal(Spec{Version: cmp.Or(s.Version, planet.Version), Duration: s.Duration, Stretch: s.Stretch})
	text = bytes.TrimSuffix(head, []byte("}"))
	fields = []string{"spec"}
	text, fields = appendList(text, fields, "sites", s.Sites)
	text, fields = appendList(text, fields, "links", s.Links)
	return append(text, '}'), fields
}

// appendList appends a key with its list to the open JSON object in text. Each entry gets a line, and an element of fields.
func appendList[T Site | Link](text []byte, fields []string, key string, list []T) ([]byte, []string) {
	text = fmt.Appendf(text, ",%q:[", key)
	for i, entry := range list {
		if i > 0 {
			text = append(text, ',')
		}
		line, _ := json.Marshal(entry) // fails only for NaN, and leaves a syntax error on this line
		text = append(append(text, '\n'), line...)
		fields = append(fields, fmt.Sprintf("spec.%s[%d]", key, i))
	}
	return append(text, ']'), fields
}

// lineNumber matches the two forms in which a message of package planet names a line.
var lineNumber = regexp.MustCompile(`^spec:(\d+)|line (\d+)( replaces it at the same time)`)

// linesToFields replaces the line numbers in a message of package planet by the fields that planetFile has returned.
func linesToFields(message string, fields []string) string {
	return lineNumber.ReplaceAllStringFunc(message, func(found string) string {
		m := lineNumber.FindStringSubmatch(found)
		line, _ := strconv.Atoi(m[1] + m[2]) // only one of the two groups has matched
		if line >= 1 && line <= len(fields) {
			return fields[line-1] + m[3]
		}
		return found
	})
}

// addPartition validates a partition, and adds it to n. The beginning and the end of the partition become steps.
func (n *Network) addPartition(p Partition) error {
	at, err := textfmt.ParseDuration(cmp.Or(p.At, "0s"))
	if err != nil || at < 0 || at >= forever || n.Ended(at) {
		return fmt.Errorf("at: %.40q: want a time since the beginning and before the end, such as 90s", p.At)
	}
	added := partition{from: at, until: forever, sites: make(map[string]bool), pods: p.Pods, direction: p.Direction}
	if p.Direction != "" && p.Direction != Ingress && p.Direction != Egress {
		return fmt.Errorf("direction: %.40q: want %s or %s, or no such key for both", p.Direction, Ingress, Egress)
	}
	if p.For != "" {
		length, err := textfmt.ParseDuration(p.For)
		if err != nil || length <= 0 || length >= forever {
			return fmt.Errorf("for: %.40q: want a duration, such as 30s", p.For)
		}
		added.until = at + length
	}
	if err := n.checkSelection(p.Sites, p.Pods); err != nil {
		return err
	}
	for _, name := range p.Sites {
		added.sites[name] = true
	}
	hasNothing := len(added.sites)+len(added.pods) == 0
	hasAllSites := len(added.sites) == len(n.file.Sites)
	if hasNothing || hasAllSites {
		return errors.New("sites: the partition separates nothing: want some of spec.sites, and not all")
	}
	n.partitions = append(n.partitions, added)
	n.steps = append(n.steps, added.from, added.until)
	return nil
}

// Sites returns the names of the sites.
func (n *Network) Sites() []string { return n.file.Names() }

// Site returns a site with the rates of its pods, or the zero value if there is no such site.
func (n *Network) Site(name string) planet.Site {
	if i := slices.IndexFunc(n.file.Sites, func(s planet.Site) bool { return s.Name == name }); i >= 0 {
		return n.file.Sites[i]
	}
	return planet.Site{}
}

// Ended reports whether the duration is over at a time of the timeline.
func (n *Network) Ended(at time.Duration) bool { return n.file.Duration > 0 && at >= n.file.Duration }

// Step returns the time of the last change up to at, and the time of the next change. next is 0 if no change follows.
// The end of the duration counts as a change.
func (n *Network) Step(at time.Duration) (last, next time.Duration) {
	i, _ := slices.BinarySearch(n.steps, max(at, 0)+1)
	if i < len(n.steps) {
		next = n.steps[i]
	}
	return n.steps[i-1], next
}

// Event is something that happened on the timeline of a run. The reports of an experiment show events of any kind.
type Event struct {
	AtSeconds  float64 `json:"atSeconds"`
	ForSeconds float64 `json:"forSeconds,omitempty"`
	Kind       string  `json:"kind"`
	Subject    string  `json:"subject,omitempty"` // such as the sites of a partition
}

// Events returns the changes of the network up to a time of the timeline, in their order.
func (n *Network) Events(until time.Duration) (events []Event) {
	if n.Ended(until) {
		until = n.file.Duration
		events = []Event{{AtSeconds: n.file.Duration.Seconds(), Kind: "end of the Planet"}}
	}
	for _, c := range n.file.Changes {
		if c.At > 0 && c.At < until {
			events = append(events, Event{AtSeconds: c.At.Seconds(), Kind: "link change"})
		}
	}
	for _, p := range n.partitions {
		if p.from < until {
			subject := strings.Join(append(slices.Sorted(maps.Keys(p.sites)), p.pods...), " ")
			if p.direction != "" {
				subject += " (" + string(p.direction) + ")"
			}
			events = append(events, Event{p.from.Seconds(), (min(p.until, until) - p.from).Seconds(), "partition", subject})
		}
	}
	slices.SortStableFunc(events, func(a, b Event) int { return cmp.Compare(a.AtSeconds, b.AtSeconds) })
	return slices.Compact(events) // links that change at the same time make one event
}

// At returns the links at a time of the timeline, or nil after the end. A link that a partition of sites cuts loses
// all packets. The table has the pair {a, a} only if site a has a link to itself by then.
func (n *Network) At(at time.Duration) planet.Table {
	if n.Ended(at) {
		return nil
	}
	table := n.file.At(at)
	names := n.Sites()
	for _, p := range n.partitions {
		if at < p.from || at >= p.until {
			continue
		}
		for inside := range p.sites {
			for _, other := range names {
				if p.sites[other] {
					continue
				}
				if p.direction != Ingress {
					table[planet.Pair{From: inside, To: other}] = planet.Link{Loss: 1}
				}
				if p.direction != Egress {
					table[planet.Pair{From: other, To: inside}] = planet.Link{Loss: 1}
				}
			}
		}
	}
	return table
}

// Side says which partitions of pods contain a pod. Ingress has the indexes of the partitions that drop packets to
// the pod, and Egress has the indexes of the partitions that drop packets from the pod.
type Side struct{ Ingress, Egress []int }

// Reaches reports whether packets pass from a pod on this side to a pod on another side. A partition drops no packet
// between its own pods. So each partition that applies to one of the two pods must also contain the other pod.
func (s Side) Reaches(to Side) bool {
	return isSubset(s.Egress, to.Egress) && isSubset(to.Ingress, s.Ingress)
}

func isSubset(part, whole []int) bool {
	for _, i := range part {
		if !slices.Contains(whole, i) {
			return false
		}
	}
	return true
}

// Side returns the side of a pod at a time of the timeline.
func (n *Network) Side(pod string, at time.Duration) (side Side) {
	for i, p := range n.partitions {
		active := at >= p.from && at < p.until && !n.Ended(at)
		if !active || !HasPod(p.pods, pod) {
			continue
		}
		if p.direction != Egress {
			side.Ingress = append(side.Ingress, i)
		}
		if p.direction != Ingress {
			side.Egress = append(side.Egress, i)
		}
	}
	return side
}

// Elapsed returns the time on the timeline: 0 until it has started.
func (s Status) Elapsed(now time.Time) time.Duration {
	if s.StartTime.IsZero() {
		return 0
	}
	return max(0, now.Sub(s.StartTime))
}
