// Package backend is the interface between the runner and what runs the pods of an experiment. Package cluster
// implements the interface with Kubernetes, package local with Linux namespaces, and backendtest has the contract test.
//
// The runner calls Agent and Describe once. For each run, it then
//
//  1. calls Prepare, and creates the objects with the Create methods of the Run,
//  2. gives all pods the names and addresses of their peers with SetPeers, after which the user's programs can start,
//  3. starts the timeline with SetTimeline,
//  4. collects the logs and the samples through Files, and
//  5. deletes the objects with Clean.
package backend

import (
	"context"
	"io"
	"net"
	"os"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/image"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
)

// Backend runs the pods of one experiment, one run at a time.
// An argument id identifies the experiment. It is the value of the label manifest.IDLabel on the experiment's objects.
type Backend interface {
	// Target says where the pods run. A results directory belongs to one target.
	Target() kubectl.Target
	// Agent describes the planet-agent that the pods get.
	Agent(ctx context.Context) (kubectl.Info, error)
	// CheckAccess returns an error unless the user may list these resources. Clean needs that to find the objects.
	CheckAccess(ctx context.Context, resources []string) error
	// Describe returns the facts about the back end that are the same for all runs. Call Describe before Prepare.
	Describe(ctx context.Context) (Description, error)
	// LoadImages makes images available to pods, and returns their references by name.
	LoadImages(ctx context.Context, id string, images *image.Set) (map[string]string, error)
	// RemoveImages undoes LoadImages, even if a killed process made that call. It returns the names of the deleted objects.
	RemoveImages(ctx context.Context, id string) ([]string, error)
	// Check returns an error if the back end can never carry out this run. It creates nothing.
	Check(ctx context.Context, run *manifest.Run) error
	// Prepare returns a run whose objects do not exist yet.
	Prepare(ctx context.Context, id string, run *manifest.Run) (Run, error)
	// Clean deletes the objects of a run, waits until they are gone, and returns their names.
	Clean(ctx context.Context, id string, resources []string) ([]string, error)
}

// Description is what the runner and the record of a run need to know about the back end.
type Description struct {
	Versions results.Versions // without Plugin and PlanetAgent
	Nodes    map[string]results.Node
	// NetworkLead is how long before a partition begins the runner must pass the partition to SetTimeline.
	NetworkLead time.Duration
}

// Run creates, observes and changes the objects of one run. The objects stay until Backend.Clean, even if the context
// of the call that created them ends. The methods are safe for concurrent use.
type Run interface {
	Workloads
	Network
	Files
}

// Workloads is the part of a Run that concerns its pods.
type Workloads interface {
	// CreateSupport creates the objects that pods refer to, such as Services and ConfigMaps.
	CreateSupport(ctx context.Context) error
	// CreateWorkloads creates the pods. A pod with a sidecar waits for SetPeers, and for the Planet that selects the pod.
	CreateWorkloads(ctx context.Context) error
	// Schedule assigns nodes to the pods that WatchPods sees. It returns nil when ctx ends, or if it has no nodes to choose.
	Schedule(ctx context.Context) error
	// SetPeers sets the content of sidecar.PeersFile in all pods.
	SetPeers(ctx context.Context, text string) error
	// Pods lists the pods.
	Pods(ctx context.Context) ([]kubeobj.Pod, error)
	// WatchPods calls changed with all pods after each change. If it returns before ctx ends, call it again.
	WatchPods(ctx context.Context, changed func([]kubeobj.Pod)) error
	// Warnings lists events that may explain why a pod does not start. Some may concern other objects.
	Warnings(ctx context.Context) ([]kubectl.Event, error)
	// Notes says, for the report, where the back end departs from the experiment file.
	Notes() []string
}

// Network is the part of a Run that concerns its Planet. It is only for a run that has a Planet.
type Network interface {
	// CreatePlanet creates the Planet, with generation 1.
	CreatePlanet(ctx context.Context) error
	// SetTimeline changes the start time and the partitions in the Planet's spec, which increments the generation.
	SetTimeline(ctx context.Context, start time.Time, partitions []planetapi.Partition) error
	// Planet returns the Planet, or an error that matches kubeobj.ErrNotFound.
	Planet(ctx context.Context) (*planetapi.Planet, error)
	// WatchPlanet calls changed with the states of the Planet. If it returns before ctx ends, call it again.
	WatchPlanet(ctx context.Context, changed func(planetapi.Planet)) error
}

// Files is the part of a Run that reads from its pods. Each method passes untrusted bytes to read, and ends if read fails.
type Files interface {
	// Record is the two-way connection to a pod during a run. Each line of controls is a sidecar.Control, which tells the
	// pod what to do with its programs. In the other direction, read gets the new bytes of the pod's files as sidecar.Frames.
	// offsets names those files, and has the number of bytes of each file that the caller has already.
	// Record returns nil once a Control has stopped the programs. It fails if the pod has another UID.
	Record(ctx context.Context, pod, uid string, offsets map[string]int64, controls io.Reader, read func(io.Reader) error) error
	// Outputs yields sidecar.OutputDir as a tar archive. It first waits a limited time for a number of probe samples.
	Outputs(ctx context.Context, pod string, samples int, read func(io.Reader) error) error
	// Log yields the output of a container, or of the container's previous instance.
	Log(ctx context.Context, pod, container string, previous bool, read func(io.Reader) error) error
}

// Inspector gives a user access to running pods, as kubectl does on a cluster. Only the Run of the local back end
// implements it. The container name "" means the first container of the pod. The methods return when the run ends.
type Inspector interface {
	// HasPod returns an error that names the pods, unless the run has this pod.
	HasPod(pod string) error
	// Exec runs a command, and returns its exit code. files are its standard input, output and error.
	// If the files are a terminal, the argument terminal is the value of TERM.
	// If the container has exited, the command runs in a new container with the same volumes.
	Exec(ctx context.Context, pod, container string, command []string, files []*os.File, terminal string) (int, error)
	// StartExited starts the containers of a pod that have exited, without any back-off. It returns when they have been started.
	StartExited(ctx context.Context, pod string) error
	// CopyLog writes the output of a container. With follow, it goes on to write new output.
	CopyLog(ctx context.Context, pod, container string, follow bool, out io.Writer) error
	// Dial connects to a TCP port from inside the pod.
	Dial(ctx context.Context, pod string, port uint16) (net.Conn, error)
	// Capture starts to write the packets between the pod and other pods as a pcap file.
	Capture(pod string, snapLength int, out io.Writer) (Capture, error)
}

// Capture is a running capture.
type Capture interface {
	// Stop returns how many packets were written, and how many were missed because the writer was too slow.
	Stop() (packets, missed int, _ error)
}
