// Package results holds what an experiment has produced: its directory, from which it resumes, the statistics, the
// reports, and the archive, from which it is repeated. docs/reference/experiments.md lists the files.
//
// The window is the part of the timeline from the end of the warm-up to the end of the run.
// The timings are the two metrics that the runner itself measures, Seconds and ReadySeconds.
package results

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/disturbance"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/rtt"
)

// The metrics that every run has, in seconds since its workloads were created.
const (
	ReadySeconds = "ready_seconds" // until all pods were ready
	Seconds      = "seconds"       // until the run ended
)

// Record is the result of one run: the file run.json.
type Record struct {
	Combination int                  `json:"combination"` // from 1
	Repetition  int                  `json:"repetition"`  // from 1
	Parameters  manifest.Values      `json:"parameters"`
	Started     time.Time            `json:"started"`                // when the workloads were created
	Start       time.Time            `json:"timelineStart,omitzero"` // time 0 of the timeline
	End         time.Time            `json:"timelineEnd,omitzero"`   // missing up to release 0.4.0, and in a failed run
	Command     string               `json:"command,omitempty"`      // the planet command, with the flags that decide the runs
	Seed        int                  `json:"seed,omitempty"`
	Attempt     int                  `json:"attempt,omitempty"` // from 1 in a rejected run; 0 in a run that counts
	Verdict     Verdict              `json:"verdict,omitempty"`
	Failure     string               `json:"failure,omitempty"` // why the run did not reach its end
	Findings    []Finding            `json:"findings,omitempty"`
	Accepted    []manifest.Criterion `json:"accepted,omitempty"` // spec.accept
	Agents      planetapi.Counters   `json:"agents,omitzero"`    // the packet counters of all nodes, on the timeline
	// Metrics has the timings, and the mean of each metric over all samples after the warm-up.
	Metrics map[string]float64 `json:"metrics"`
	// Statistics has the other statistics of each metric. Release 0.3.0 recorded neither them, nor Events and Warnings.
	Statistics map[string]map[Statistic]float64 `json:"statistics,omitempty"`
	Events     []planetapi.Event                `json:"events,omitempty"`
	Warnings   []Warning                        `json:"warnings,omitempty"`
	Versions   Versions                         `json:"versions"`
	Nodes      map[string]Node                  `json:"nodes,omitempty"` // missing if the user may not list nodes
	Pods       []Pod                            `json:"pods"`
	Planet     *planetapi.Status                `json:"planet,omitempty"` // at the end of the run
	Network    []rtt.Pair                       `json:"network,omitempty"`

	Stopwatches []*Stopwatch           `json:"stopwatches,omitempty"` // for the events with the key timeTo
	Disturbance disturbance.Report     `json:"disturbance,omitzero"`
	Changed     map[string][]Statistic `json:"changed,omitempty"` // the statistics of each metric that the disturbance may have changed

	// ChangedInPath names the user's directories in PATH, and their libraries, that have changed since the first run.
	ChangedInPath []string `json:"changedInPath,omitempty"`
}

// value returns a statistic of a metric. ok is false if the run does not have that statistic.
func (r Record) value(metric string, s Statistic) (value float64, ok bool) {
	if s == Mean {
		value, ok = r.Metrics[metric]
	} else {
		value, ok = r.Statistics[metric][s]
	}
	return value, ok
}

// Versions are those of the programs that made a run.
type Versions struct {
	Plugin      string `json:"plugin"`
	Kubectl     string `json:"kubectl"`
	Kubernetes  string `json:"kubernetes"`
	PlanetAgent string `json:"planetAgent"` // the image
}

// Node describes a node that had pods of a run.
type Node struct {
	Labels                  map[string]string `json:"labels"`
	Architecture            string            `json:"architecture"`
	CPU                     string            `json:"cpu,omitempty"` // the model; only the local back end knows it
	OSImage                 string            `json:"osImage"`
	KernelVersion           string            `json:"kernelVersion"`
	ContainerRuntimeVersion string            `json:"containerRuntimeVersion"`
	KubeletVersion          string            `json:"kubeletVersion"`
}

// Pod is a pod of a run.
type Pod struct {
	Name       string            `json:"name"`
	Workload   string            `json:"workload"`        // "Kind/name"
	Index      *int              `json:"index,omitempty"` // in its Job or StatefulSet
	Location   string            `json:"location,omitempty"`
	Node       string            `json:"node"`
	Address    string            `json:"address"`
	Containers []Container       `json:"containers"` // the user's own
	Metrics    map[string]Metric `json:"metrics,omitempty"`
	Running    bool              `json:"running,omitempty"` // a container had not exited when the files were collected
	Deleted    bool              `json:"deleted,omitempty"` // during the run
	Skipped    []string          `json:"skipped,omitempty"` // what the runner could not read
	TCP        map[string]string `json:"tcp,omitempty"`     // sysctls below net.ipv4 and net.core
}

// Container is a container of a pod.
type Container struct {
	Name     string `json:"name"`
	Image    string `json:"image"`             // as in the pod's spec
	ImageID  string `json:"imageID"`           // as the kubelet reports it
	Command  string `json:"command,omitempty"` // abbreviated; manifests.json has all of it
	Restarts int    `json:"restarts"`
	LastExit string `json:"lastExit,omitempty"` // why it ended before the last restart

	EarlyRestarts    int               `json:"earlyRestarts,omitempty"` // of Restarts, those before the timeline started
	Limits           map[string]string `json:"limits,omitempty"`
	ThrottledPeriods int               `json:"throttledPeriods,omitempty"` // while results were measured
}

// Pinned returns a reference to exactly the image that ran. An image that was loaded from a file has no such reference.
// Pinned then returns the image's name, and only Digest tells whether a later image is the same.
func (c Container) Pinned() string {
	if id := strings.TrimPrefix(c.ImageID, "docker-pullable://"); strings.Contains(id, "@") {
		return id
	}
	return c.Image
}

// Digest is the digest of the image.
func (c Container) Digest() string { return c.ImageID[strings.LastIndexAny(c.ImageID, "@/")+1:] }

// Metric sums up the values that one pod wrote under one name.
type Metric struct {
	Count int     `json:"count"`
	Mean  float64 `json:"mean"`
}

// Add returns the Metric that results from count further values, which have the given mean.
func (m Metric) Add(count int, mean float64) Metric {
	total := m.Count + count
	return Metric{total, m.Mean + (mean-m.Mean)*float64(count)/float64(total)}
}

// isTiming reports whether a metric is measured by the runner, and not written by a pod.
func isTiming(metric string) bool { return metric == Seconds || metric == ReadySeconds }

// Name returns the name of the run's directory: COMBINATION-REPETITION, and .ATTEMPT after that for a rejected run.
func (r Record) Name() string {
	return strings.TrimSuffix(fmt.Sprintf("%03d-%03d.%d", r.Combination, r.Repetition, r.Attempt), ".0")
}

// Dir is the path of the run's directory in the results.
func (r Record) Dir() string {
	if r.Attempt > 0 {
		return rejectedDir + "/" + r.Name()
	}
	return runsDir + "/" + r.Name()
}

// Image returns the pinned image of a container, or "" if the run had none of that name.
func (r Record) Image(workload, container string) string {
	for _, p := range r.Pods {
		for _, c := range p.Containers {
			if p.Workload == workload && c.Name == container {
				return c.Pinned()
			}
		}
	}
	return ""
}

// Digests lists "WORKLOAD CONTAINER DIGEST", sorted and without repetitions. It leaves out the images in except.
// It also leaves out the project, of which an archive has only the published part.
func (r Record) Digests(except ...string) (digests []string) {
	for _, p := range r.Pods {
		for _, c := range p.Containers {
			if !slices.Contains(except, c.Image) && c.Image != manifest.ProjectImage && c.Name != manifest.ProjectContainer {
				digests = append(digests, p.Workload+" "+c.Name+" "+c.Digest())
			}
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(digests)))
}

// UsesHost reports whether a container ran programs of the user's machine, which have no digest.
func (r Record) UsesHost() bool {
	return slices.ContainsFunc(r.Pods, func(p Pod) bool {
		return slices.ContainsFunc(p.Containers, func(c Container) bool { return c.Image == manifest.HostImage })
	})
}

// placement lists the workload, index and location of each pod, sorted.
func (r Record) placement() (pods []string) {
	for _, p := range r.Pods {
		if !p.Deleted {
			pods = append(pods, p.Workload+" "+p.index()+" "+p.Location)
		}
	}
	return slices.Sorted(slices.Values(pods))
}

// otherTCP names the TCP settings in which the pods differ from those of an original run, as far as both are known.
func (r Record) otherTCP(original Record) (differences []string) {
	before := map[string]map[string]string{}
	for _, p := range original.Pods {
		before[p.Workload+" "+p.index()] = p.TCP
	}
	for _, p := range r.Pods {
		for name, was := range before[p.Workload+" "+p.index()] {
			if is := p.TCP[name]; is != "" && is != was {
				differences = append(differences, fmt.Sprintf("%.40s is %.40s, and was %.40s", name, is, was))
			}
		}
	}
	return differences
}

func (p Pod) index() string {
	if p.Index == nil {
		return ""
	}
	return strconv.Itoa(*p.Index)
}

// metricNames lists the pods' metrics by name, and then the timings.
func metricNames(records []Record) []string {
	names := map[string]float64{}
	for _, r := range records {
		maps.Copy(names, r.Metrics)
		for name := range r.Statistics { // a run without samples of a metric can have a rate of 0, and no mean
			names[name] = 0
		}
	}
	return append(slices.DeleteFunc(slices.Sorted(maps.Keys(names)), isTiming), Seconds, ReadySeconds)
}
