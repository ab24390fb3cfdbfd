package manifest

import (
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
)

// The least and the most bytes that a capture keeps of a packet.
const (
	MinSnapLength = 20
	MaxSnapLength = 65535
)

// Capture is an entry of spec.captures.
type Capture struct {
	Pods       string // a workload, or the ID of a pod
	SnapLength int
}

// readCapture reads an entry of spec.captures, checks that the run has the named pods, and adds the entry to run.Captures.
func readCapture(r *yamldoc.Reader, run *Run, n *yaml.Node, field string) {
	const want = "the name of a workload, or WORKLOAD-INDEX"
	c := Capture{SnapLength: MaxSnapLength}
	r.Mapping(n, field, "a capture, such as {pods: server-0}",
		yamldoc.Required("pods", want, r.Matched(&c.Pods, want, func(name string) bool { return name != "" && planetapi.IsLabelValue(name) })),
		yamldoc.Optional("snapLength", yamldoc.Number(r, &c.SnapLength, MinSnapLength, MaxSnapLength)),
	)
	if !r.Broken(field) && len(run.concerned(timeline.Event{Pods: c.Pods}, run.Workloads...)) == 0 {
		r.Fault(field+".pods", "no pod or workload "+c.Pods, want)
	}
	run.Captures = append(run.Captures, c)
}

// CaptureOf returns the first capture that names a pod, or nil.
func (r *Run) CaptureOf(p timeline.Pod) *Capture {
	namesPod := func(c Capture) bool { return timeline.Event{Pods: c.Pods}.Selects(p) } // a capture names pods as an event does
	if i := slices.IndexFunc(r.Captures, namesPod); i >= 0 {
		return &r.Captures[i]
	}
	return nil
}
