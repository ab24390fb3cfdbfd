// Package local is the back end that runs experiments on this machine, without root or Kubernetes. It does the work of
// the workload controllers, the kubelet, the CNI plug-in and the node agent for a subset of their fields.
// docs/reference/experiments.md describes the subset.
//
// The type machine is the back end, and prepares one run at a time. A run has the validated objects of the experiment,
// its pods, and an emulator for its Planet. Each pod has a network namespace, and starts its containers in it.
//
// Rendered objects are those of the experiment file, after the runner has filled in parameters and added its containers.
// The planet-agent in the pods is a copy of this program.
package local

import "github.com/planetmesh/planetmesh/testbed/plugin/kubectl"

// Target is the target of all local runs.
var Target = kubectl.Target{Server: "this machine", Namespace: "default"}
