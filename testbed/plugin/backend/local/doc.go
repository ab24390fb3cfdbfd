// Package local is the back end that runs experiments on this machine, without root or Kubernetes. It does the work of
// the workload controllers, the kubelet, the CNI plug-in and the node agent for a subset of their fields.
// docs/reference/local-back-end.md describes the subset.
//
// The type machine is the back end, and prepares one run at a time. A run has the validated objects of the experiment,
// its pods, and an emulator for its Planet. Each pod has a network namespace, and starts its containers in it.
//
// The terms are:
//
//	run           one execution of an experiment; the runner is the code that calls the back end
//	Planet        the emulated network: each pod has a site, and the links between sites have delay and loss
//	rendered      the objects of the experiment file, after the runner has filled in parameters and added its containers
//	planet-agent  the test bed's helper program in the pods, also called the agent; here it is a copy of this program
//	planet-wait   an added init container that holds back the user's programs until the pod's network is ready
//	sidecar       an added container that measures RTTs to the other pods
//	supervisor    a planet-agent process in front of a user's command, which controls the command and keeps its log
//	project       the user's directory, of which each pod with manifest.ProjectImage gets a writable copy
//	replay        a run that repeats an experiment from the archive of its results
package local

import "github.com/planetmesh/planetmesh/testbed/plugin/kubectl"

// Target is the target of all local runs.
var Target = kubectl.Target{Server: "this machine", Namespace: "default"}
