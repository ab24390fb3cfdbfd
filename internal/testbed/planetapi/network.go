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

// Network is a valid Spec: the links between its sites over time.
type Network struct {
	file        *planet.Planet
	partitions  []partition
	nats        []NAT
	bottlenecks map[string]Rates // by site
	steps       []time.Duration  // the times of all changes, ascending from 0
}

type partition struct {
	from, until time.Duration
	sites       map[string]bool
	pods        []string
	direction   Direction
}

// forever is the end of a partition that has none, and the latest time that a partition may name.
const forever = 100 * 365 * 24 * time.Hour

// Compile validates the spec. Errors and warnings begin with the field that they are about.
func (s Spec) Compile() (_ *Network, warnings []string, _ error) {
	text, fields := s.file()
	switch {
	case len(s.Sites) == 0 || len(s.Sites) == 1 && len(s.Links) == 0:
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
		c.Link.Duplicate, c.Link.MTU = 0, 0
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
	n.steps = slices.DeleteFunc(slices.Compact(n.steps), func(at time.Duration) bool { return at == forever || n.Ended(at-1) })
	return n, warnings, nil
}

// unlinkedPairs names the first pairs of different sites that no link mentions, and counts the others.
func unlinkedPairs(file *planet.Planet) string {
	if file.Stretch != 0 { // gives every pair a delay
		return ""
	}
	const mostNamed = 3
	n, index := len(file.Sites), make(map[string]int)
	for i, s := range file.Sites {
		index[s.Name] = i
	}
	linked := make([]bool, n*n)
	for _, c := range file.Changes {
		a, b := index[c.From], index[c.To]
		linked[min(a, b)*n+max(a, b)] = true
	}
	var named []string
	count := 0
	for i, ok := range linked {
		if a, b := i/n, i%n; a < b && !ok {
			if count++; count <= mostNamed {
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
	// IsLabelValue reports whether a label, and so a site, may have a name.
	IsLabelValue = pattern.Matcher(`^(` + labelName + `)?$`)
)

// checkLabels refuses what no label of a pod could match.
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

// file returns the spec as a planet file with one site or link on each line, and the field of each line.
func (s Spec) file() (text []byte, fields []string) {
	head, _ := json.Marshal(Spec{Version: cmp.Or(s.Version, planet.Version), Duration: s.Duration, Stretch: s.Stretch})
	text, fields = bytes.TrimSuffix(head, []byte("}")), []string{"spec"}
	text, fields = appendList(text, fields, "sites", s.Sites)
	text, fields = appendList(text, fields, "links", s.Links)
	return append(text, '}'), fields
}

func appendList[T Site | Link](text []byte, fields []string, key string, list []T) ([]byte, []string) {
	text = fmt.Appendf(text, ",%q:[", key)
	for i, entry := range list {
		if i > 0 {
			text = append(text, ',')
		}
		line, _ := json.Marshal(entry) // fails only for NaN, and leaves a syntax error on this line
		text, fields = append(append(text, '\n'), line...), append(fields, fmt.Sprintf("spec.%s[%d]", key, i))
	}
	return append(text, ']'), fields
}

// lineNumber finds the lines that messages of package planet name.
var lineNumber = regexp.MustCompile(`^spec:(\d+)|line (\d+)( replaces it at the same time)`)

func linesToFields(message string, fields []string) string {
	return lineNumber.ReplaceAllStringFunc(message, func(found string) string {
		m := lineNumber.FindStringSubmatch(found)
		if line, _ := strconv.Atoi(m[1] + m[2]); line >= 1 && line <= len(fields) {
			return fields[line-1] + m[3]
		}
		return found
	})
}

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
	if len(added.sites)+len(added.pods) == 0 || len(added.sites) == len(n.file.Sites) {
		return errors.New("sites: the partition separates nothing: want some of spec.sites, and not all")
	}
	n.partitions, n.steps = append(n.partitions, added), append(n.steps, added.from, added.until)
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

// Step returns the time of the last change up to at, and that of the next, or 0 if none follows. The end is a change.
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
		until, events = n.file.Duration, []Event{{AtSeconds: n.file.Duration.Seconds(), Kind: "end of the Planet"}}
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
	return slices.Compact(events)
}

// At returns the links at a time of the timeline. It has the pair {a, a} only if site a has a link to itself by then.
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
				if !p.sites[other] && p.direction != Ingress {
					table[planet.Pair{From: inside, To: other}] = planet.Link{Loss: 1}
				}
				if !p.sites[other] && p.direction != Egress {
					table[planet.Pair{From: other, To: inside}] = planet.Link{Loss: 1}
				}
			}
		}
	}
	return table
}

// Side has the indexes of the partitions of pods that drop packets to a pod, and from the pod.
type Side struct{ Ingress, Egress []int }

// Reaches reports whether packets pass from a pod on this side to a pod on another side.
func (s Side) Reaches(to Side) bool {
	within := func(a, b []int) bool {
		return !slices.ContainsFunc(a, func(i int) bool { return !slices.Contains(b, i) })
	}
	return within(s.Egress, to.Egress) && within(to.Ingress, s.Ingress)
}

// Side returns the side of a pod at a time.
func (n *Network) Side(pod string, at time.Duration) (side Side) {
	for i, p := range n.partitions {
		if at < p.from || at >= p.until || n.Ended(at) || !HasPod(p.pods, pod) {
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
