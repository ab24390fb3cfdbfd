package manifest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// ToSupervise tells the user, as part of a message, what a container needs to get a supervisor.
const ToSupervise = "a command or an entry in spec.entrypoints, and neither tty nor the annotation " + superviseAnnotation

// superviseAnnotation with the value "false" leaves the commands of a pod as they are, for a program that must be process 1.
const superviseAnnotation = planetapi.Group + "/supervise"

// programs returns the containers that run for the life of the pod: the ordinary containers, and the init containers
// with restartPolicy Always, which Kubernetes calls sidecars.
func (w Workload) programs() []Object {
	spec := w.pod.at("spec")
	sidecars := slices.DeleteFunc(spec.list("initContainers"), func(c Object) bool { return c.text("restartPolicy") != "Always" })
	return append(sidecars, spec.list("containers")...)
}

// CPULimit returns the CPU limit that the experiment file gives a container, or "".
func (w Workload) CPULimit(container string) string {
	for _, c := range w.containers() {
		if limit := c.at("resources", "limits")["cpu"]; limit != nil && c.text("name") == container {
			return fmt.Sprint(limit)
		}
	}
	return ""
}

// CommandLine returns the beginning of the command and the arguments of a supervised container, on one line, or "".
func (w Workload) CommandLine(container string) string {
	const longest = 200 // characters
	var words []string
	for _, c := range w.programs() {
		if args, _ := c["args"].([]any); c.text("name") == container && w.Commands[container] != nil {
			for _, word := range slices.Concat(w.Commands[container], args) {
				words = append(words, strings.Fields(fmt.Sprint(word))...)
			}
		}
	}
	line := []rune(strings.Join(words, " "))
	if len(line) > longest {
		return string(line[:longest]) + "…"
	}
	return string(line)
}

// jsonArgument encodes a value as JSON for a command line. It escapes dollar signs, so that the kubelet expands no $(VARIABLE).
func jsonArgument[T []sidecar.Scrape | Object](value T) string {
	text, _ := json.Marshal(value) // only JSON values
	return strings.ReplaceAll(string(text), "$", `\u0024`)
}

// commands returns the command of each program of w that can be supervised, by the name of its container, and the names
// of the other programs. Kubernetes does not tell the entry point of an image. The command therefore comes from the
// container, from spec.entrypoints or, if the container has agentImage, is planet-agent.
func (e *Experiment) commands(w Workload, agentImage string) (supervised map[string][]any, unsupervised []string) {
	supervised = map[string][]any{}
	optedOut := w.pod.at("metadata", "annotations").text(superviseAnnotation) == "false"
	for _, c := range w.programs() {
		command, _ := c["command"].([]any)
		if len(command) == 0 {
			command = e.entrypoints[c.text("image")]
		}
		if len(command) == 0 && c.text("image") == agentImage {
			command = []any{sidecar.Program}
		}
		if len(command) > 0 && c["tty"] != true && !optedOut {
			supervised[c.text("name")] = command
		} else {
			unsupervised = append(unsupervised, c.text("name"))
		}
	}
	return supervised, unsupervised
}

// Instrument puts a supervisor in front of each command in Workload.Commands. The command "server" of the container
// "app" becomes "planet-agent supervise app FLAGS -- server". The user's image has no planet-agent, so the init container
// WaitContainer copies that program into RunVolume, which all containers mount. Instrument also makes the sidecar record and scrape.
//
// The hash of an experiment covers the result of Render. Instrument is a separate step, so that this hash equals the
// hash that a release without supervisors has computed.
func (r *Run) Instrument() {
	for _, w := range r.Workloads {
		spec := w.pod.at("spec")
		spec.add("volumes", Object{"name": RunVolume, "emptyDir": Object{}})
		hasStartEvent := slices.ContainsFunc(r.Plan.Events, func(e timeline.Event) bool { return e.Action == sidecar.Start && r.concerns(e, w) })
		flags := []any{ // for each supervisor of the pod
			fmt.Sprintf("--grace=%vs", cmp.Or[any](spec["terminationGracePeriodSeconds"], 30)), // the default of Kubernetes
			fmt.Sprint("--finishes=", w.Finishes),
			fmt.Sprint("--await=", hasStartEvent), // the supervisor waits for the runner before it first starts the program
		}
		for _, c := range w.containers() {
			c.add("volumeMounts", Object{"name": RunVolume, "mountPath": sidecar.RunDir})
			// Only WaitContainer and SidecarContainer use args below. They have []string, unlike the user's containers with []any.
			args, _ := c["args"].([]string)
			switch name := c.text("name"); {
			case name == WaitContainer:
				c["args"] = append(args, "--install")
			case name == SidecarContainer:
				setProbeTimeout(c, r.Network)
				c["args"] = append(args, "--attend="+jsonArgument(w.Scrapes))
				for _, v := range [][2]string{{sidecar.UIDVariable, "metadata.uid"}, {sidecar.AddressVariable, "status.podIP"}} {
					variable, podField := v[0], v[1]
					c.add("env", Object{"name": variable, "valueFrom": Object{"fieldRef": Object{"fieldPath": podField}}})
				}
			case w.Commands[name] != nil:
				supervisor := []any{sidecar.RunProgram, "supervise", name}
				preStop := "--pre-stop=" + jsonArgument(c.at("lifecycle", "preStop"))
				c["command"] = slices.Concat(supervisor, flags, []any{preStop, "--"}, w.Commands[name])
			}
		}
	}
}
