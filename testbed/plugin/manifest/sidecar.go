package manifest

import (
	"fmt"
	"path"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// The containers that are added to the pods of an experiment.
const (
	WaitContainer    = "planet-wait"
	SidecarContainer = "planet-sidecar"
)

// The volumes that are added to the pods of an experiment.
const (
	InfoVolume   = "planet-info"    // shows the addresses of the pod's peers, and the pod's site, as files
	OutputVolume = "planet-outputs" // has the output files, which go into the results
	RunVolume    = "planet-run"     // has the copy of planet-agent, and the files that supervisors and sidecar share
)

// ProbeLabel is on the pods of ProbePods.
const ProbeLabel = planetapi.Group + "/probe"

const nonRoot = 65532 // the user "nonroot" of distroless images

// agentContainer returns a container that runs planet-agent with args, as a user.
// The container passes Pod Security "restricted", and has the requests and limits that quotas need.
func agentContainer(name, image string, user any, args ...string) Object {
	return Object{
		"name": name, "image": image, "imagePullPolicy": "IfNotPresent", "command": []string{sidecar.Program}, "args": args,
		// The probe needs far less CPU than its limit, which is there so that it is not throttled.
		"resources": Object{"requests": Object{"cpu": "10m", "memory": "16Mi"}, "limits": Object{"cpu": "200m", "memory": "64Mi"}},
		"securityContext": Object{
			"runAsUser": user, "runAsNonRoot": fmt.Sprint(user) != "0", "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
			"capabilities": Object{"drop": []string{"ALL"}}, "seccompProfile": Object{"type": "RuntimeDefault"},
		},
	}
}

// addSidecar adds two containers and their volumes to the pods of w. Both containers run image, which has planet-agent.
// WaitContainer makes a pod wait for the addresses of its peers and, if inPlanet is true, for its emulated network.
// SidecarContainer measures the network and hands out the output files. It is an ordinary container, because the kubelet
// would stop a native sidecar, and delete the files, when the workload exits.
func (w Workload) addSidecar(image string, inPlanet bool) {
	spec := w.pod.at("spec")
	// The added containers run as the workload's user if the workload names one, because only that user may be able to read its files.
	var user any = nonRoot
	for _, o := range []Object{spec, spec.list("containers")[0]} {
		if id := o.at("securityContext")["runAsUser"]; id != nil {
			user = id
		}
	}
	// Both files show annotations of the pod. The runner sets the peers, and the controller sets the site once the network is in effect.
	wait := []string{"wait", sidecar.PeersFile}
	if inPlanet {
		wait = append(wait, sidecar.LocationFile)
	}
	if w.projectImage != "" {
		w.addProjectContainer(user)
	}
	// WaitContainer comes first, because the user's init containers may wait for other pods.
	w.prependInitContainer(agentContainer(WaitContainer, image, user, wait...))
	spec.add("containers", agentContainer(SidecarContainer, image, user, "echo", "--record"))
	// annotation returns an item of the downward API volume, which shows an annotation of the pod as a file.
	annotation := func(file, name string) Object {
		return Object{"path": path.Base(file), "fieldRef": Object{"fieldPath": "metadata.annotations['" + name + "']"}}
	}
	spec.add("volumes", Object{"name": OutputVolume, "emptyDir": Object{}}, Object{"name": InfoVolume, "downwardAPI": Object{
		"items": []Object{annotation(sidecar.PeersFile, PeersAnnotation), annotation(sidecar.LocationFile, planetapi.InEffect)},
	}})
	for _, c := range w.containers() {
		c.add("volumeMounts", Object{"name": InfoVolume, "mountPath": sidecar.InfoDir}, Object{"name": OutputVolume, "mountPath": sidecar.OutputDir})
	}
}

// containers returns the init containers of the workload's pods, and then their ordinary containers.
func (w Workload) containers() []Object {
	return slices.Concat(w.pod.at("spec").list("initContainers"), w.pod.at("spec").list("containers"))
}

// setProbeTimeout raises the timeout of a container's RTT probes, if the default is too short for the longest RTT of the
// emulated network. network is nil in a run without a Planet.
func setProbeTimeout(c Object, network *planetapi.Network) {
	if network == nil {
		return
	}
	if timeout := 2*network.LongestDelay() + time.Second; timeout > sidecar.Timeout {
		c.add("env", Object{"name": sidecar.TimeoutVariable, "value": timeout.String()})
	}
}

// ProbePods returns a List in JSON with a pod for each site of a Planet. The pods run image, and answer RTT probes.
// They have the labels that the Planet selects, and id as the value of ProbeLabel.
func ProbePods(p *planetapi.Planet, id, image string) []byte {
	var pods []any
	echo := agentContainer(SidecarContainer, image, nonRoot, "echo")
	network, _, _ := p.Spec.Compile() // the API server has validated the spec
	setProbeTimeout(echo, network)
	for i, site := range p.Spec.Sites {
		labels := Object{}
		for key, value := range p.Spec.PodSelector.MatchLabels {
			labels[key] = value
		}
		labels[ProbeLabel], labels[planetapi.LocationLabel] = id, site.Name
		pods = append(pods, Object{
			"apiVersion": "v1", "kind": "Pod",
			"metadata": Object{
				"name": fmt.Sprintf("probe-%s-%d", id, i), "labels": labels,
				// With the owner and the deadline, pods do not stay for ever if this program is killed.
				"ownerReferences": []Object{{"apiVersion": p.APIVersion, "kind": p.Kind, "name": p.Metadata.Name, "uid": p.Metadata.UID}},
			},
			"spec": Object{
				"activeDeadlineSeconds": 1800, "automountServiceAccountToken": false,
				// The pod is never ready, so that a Service that selects the same labels does not use it.
				"readinessGates": []Object{{"conditionType": ProbeLabel}},
				"containers":     []Object{echo},
			},
		})
	}
	return listOf(pods)
}
