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
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/pattern"
)

// Compile validates the spec. Errors and warnings begin with the field that they are about.
//
// Package planet validates the sites and the links, so Compile converts that part of the spec to a planet file, with one
// entry on each line. Compile then replaces the line numbers in that package's messages by fields, such as spec.links[3].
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

	// The steps are time 0, the end of the duration, each change of a link, and both ends of each partition.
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
