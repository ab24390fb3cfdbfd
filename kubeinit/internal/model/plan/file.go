package plan

import (
	"errors"
	"fmt"
	"slices"
)

// Change is one difference between the current and the desired state, like phase.Change. Secrets are written as "(secret)".
type Change struct {
	What string `json:"what"`
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
	// Destroys says what is lost permanently.
	Destroys string `json:"destroys,omitempty"`
}

// Step lists the changes that one step would make.
type Step struct {
	ID      string   `json:"id"` // phase/host/name
	Changes []Change `json:"changes,omitempty"`
}

// File is a saved plan: the decisions, and the changes that a run would make on the hosts. It lets kubeinit verify that
// it applies exactly what the operator has reviewed. Before kubeinit applies a saved plan, it makes a current plan, and
// calls Compare with both plans.
type File struct {
	Format        int       `json:"format"`
	InventoryHash string    `json:"inventoryHash"`
	Decisions     Decisions `json:"decisions"`
	// Steps are all steps, in their order, also those without changes.
	Steps []Step `json:"steps"`
}

// NewFile returns a plan.
func NewFile(d Decisions, steps []Step) *File {
	return &File{Format: Format, InventoryHash: d.InventoryHash, Decisions: d, Steps: steps}
}

// Changes is how many changes the plan has.
func (f *File) Changes() int {
	n := 0
	for _, s := range f.Steps {
		n += len(s.Changes)
	}
	return n
}

// Encode gives the JSON form, which is the same for equal plans.
func (f *File) Encode() ([]byte, error) { return encode(f) }

// DecodeFile reads what Encode wrote.
func DecodeFile(b []byte) (*File, error) {
	f := new(File)
	if err := decode(b, f); err != nil {
		return nil, fmt.Errorf("plan: %w", err)
	}
	if f.Decisions.Format != Format {
		return nil, fmt.Errorf("plan: decisions of format %d", f.Decisions.Format)
	}
	if err := f.Decisions.Check(); err != nil {
		return nil, fmt.Errorf("plan: decisions: %w", err)
	}
	if f.InventoryHash != f.Decisions.InventoryHash {
		return nil, errors.New("plan: its inventory is not that of its decisions")
	}
	seen := map[string]bool{}
	for _, s := range f.Steps {
		if s.ID == "" || seen[s.ID] {
			return nil, fmt.Errorf("plan: step %q is unnamed or a duplicate", s.ID)
		}
		seen[s.ID] = true
	}
	return f, nil
}

// Difference is something in which two plans differ.
type Difference struct {
	// Where is "inventory", "decisions." with the name of a decision, or the ID of a step.
	Where string
	// Was is the value in the saved plan, and Is the value in the current plan. A value is empty if its plan lacks the item.
	Was, Is string
}

// String is one line.
func (d Difference) String() string {
	switch {
	case d.Was == "":
		return fmt.Sprintf("%s: not in the plan: %s", d.Where, d.Is)
	case d.Is == "":
		return fmt.Sprintf("%s: in the plan, but no longer needed: %s", d.Where, d.Was)
	}
	return fmt.Sprintf("%s: the plan has %s, now it is %s", d.Where, d.Was, d.Is)
}

// Compare returns the differences between the saved plan kept and the current plan now. The result is empty if a run
// would do exactly what the saved plan says. Steps without changes do not count.
func Compare(kept, now *File) []Difference {
	var out []Difference
	if kept.InventoryHash != now.InventoryHash {
		out = append(out, Difference{"inventory", kept.InventoryHash, now.InventoryHash})
	}
	out = append(out, compareDecisions(&kept.Decisions, &now.Decisions)...)
	keptSteps, currentSteps := kept.byID(), now.byID()
	for _, s := range kept.Steps {
		if other, ok := currentSteps[s.ID]; ok {
			out = append(out, compareChanges(s.ID, s.Changes, other.Changes)...)
		} else {
			out = append(out, compareChanges(s.ID, s.Changes, nil)...)
		}
	}
	for _, s := range now.Steps {
		if _, ok := keptSteps[s.ID]; !ok {
			out = append(out, compareChanges(s.ID, nil, s.Changes)...)
		}
	}
	return append(out, compareOrder(kept, now)...)
}

func (f *File) byID() map[string]Step {
	out := make(map[string]Step, len(f.Steps))
	for _, s := range f.Steps {
		out[s.ID] = s
	}
	return out
}

// compareChanges returns the differences between the saved and the current changes of the step id. It pairs each saved
// change with an equal current change, or else with a current change that has the same What.
func compareChanges(id string, was, is []Change) []Difference {
	var out []Difference
	rest := slices.Clone(is) // the current changes that are not paired yet
	for _, w := range was {
		i := slices.Index(rest, w)
		if i < 0 {
			i = slices.IndexFunc(rest, func(c Change) bool { return c.What == w.What })
		}
		if i < 0 {
			out = append(out, Difference{id, w.text(), ""})
			continue
		}
		if rest[i] != w {
			out = append(out, Difference{id, w.text(), rest[i].text()})
		}
		rest = slices.Delete(rest, i, i+1)
	}
	for _, c := range rest {
		out = append(out, Difference{id, "", c.text()})
	}
	return out
}

func (c Change) text() string {
	return fmt.Sprintf("%s: %q to %q", c.What, c.From, c.To)
}

// compareOrder reports the first step that has moved in front of its predecessor in the saved plan. It considers only
// the steps that have changes in both plans.
func compareOrder(kept, now *File) []Difference {
	after := now.byID()
	place := map[string]int{}
	for i, s := range now.Steps {
		place[s.ID] = i
	}
	last := ""
	for _, s := range kept.Steps {
		if other, ok := after[s.ID]; !ok || len(s.Changes) == 0 || len(other.Changes) == 0 {
			continue
		}
		if last != "" && place[s.ID] < place[last] {
			return []Difference{{s.ID, "after " + last, "before it"}}
		}
		last = s.ID
	}
	return nil
}

// compareDecisions returns a Difference for each decision whose text differs between the two plans.
func compareDecisions(kept, now *Decisions) []Difference {
	was, is := kept.fields(), now.fields()
	var out []Difference
	for i, w := range was {
		// Compare has already reported a different hash, as a difference of the inventory.
		if w.name != "inventoryHash" && w.text != is[i].text {
			out = append(out, Difference{"decisions." + w.name, w.text, is[i].text})
		}
	}
	return out
}

type fieldText struct{ name, text string }

// fields returns the name and the text of each decision. The texts are deterministic, because fmt sorts the keys of maps.
func (d *Decisions) fields() []fieldText {
	return []fieldText{
		{"cluster", d.Cluster},
		{"inventoryHash", d.InventoryHash},
		{"versions.kubernetes", d.Versions.Kubernetes},
		{"first", d.First},
		{"leader", d.Leader},
		{"controlPlanes", fmt.Sprint(d.ControlPlanes)},
		{"etcdHeartbeat", d.EtcdHeartbeat.String()},
		{"etcdElection", d.EtcdElection.String()},
		{"rtt", d.RTT.String()},
		{"mtu", fmt.Sprint(d.MTU)},
		{"endpoint", d.Endpoint.String()},
		{"certSANs", fmt.Sprint(d.CertSANs)},
		{"exposed", d.Exposed.String()},
		{"podSupernet", d.PodSupernet.String()},
		{"podBlocks", fmt.Sprint(d.PodBlocks)},
		{"nodeRanges", fmt.Sprint(d.NodeRanges)},
		{"nodeAddresses", fmt.Sprint(d.NodeAddresses)},
		{"memberRanges", fmt.Sprint(d.MemberRanges)},
		{"serviceSubnet", d.ServiceSubnet.String()},
		{"dnsService", d.DNSService.String()},
		{"dnsDomain", d.DNSDomain},
		{"routedSites", fmt.Sprint(d.RoutedSites)},
		{"labels", fmt.Sprint(d.Labels)},
		{"second", d.Second.String()},
		{"lent", fmt.Sprint(d.Lent)},
	}
}
