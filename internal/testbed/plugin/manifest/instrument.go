package manifest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
)

// ToSupervise says what a container needs to get a supervisor.
const ToSupervise = "a command or an entry in spec.entrypoints, and neither tty nor the annotation " + superviseAnnotation

// superviseAnnotation with the value "false" leaves the commands of a pod as they are, for a program that must be process 1.
const superviseAnnotation = planetapi.Group + "/supervise"

// programs returns the containers that run for the life of the pod: all but the init containers that exit.
func (w Workload) programs() []Object {
	spec := w.pod.at("spec")
	return append(slices.DeleteFunc(spec.list("initContainers"), func(c Object) bool { return c.text("restartPolicy") != "Always" }), spec.list("containers")...)
}

// CPULimit returns the limit that the file gives a container, or "".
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

// argument returns a value as JSON in which the kubelet finds no $(VARIABLE) to expand.
func argument[T []sidecar.Scrape | Object](value T) string {
	text, _ := json.Marshal(value) // only JSON values
	return strings.ReplaceAll(string(text), "$", `\u0024`)
}

// commands returns the command of each container that can be supervised. Kubernetes does not tell the entry point of an image.
func (e *Experiment) commands(w Workload, image string) (all map[string][]any, others []string) {
	all = map[string][]any{}
	for _, c := range w.programs() {
		command, _ := c["command"].([]any)
		if len(command) == 0 {
			command = e.entrypoints[c.text("image")]
		}
		if len(command) == 0 && c.text("image") == image {
			command = []any{sidecar.Program}
		}
		if len(command) > 0 && c["tty"] != true && w.pod.at("metadata", "annotations").text(superviseAnnotation) != "false" {
			all[c.text("name")] = command
		} else {
			others = append(others, c.text("name"))
		}
	}
	return all, others
}

// Instrument puts a supervisor in front of each command, and has the sidecar record and scrape. It is no part of
// Render, so that the hash of an experiment stays as it was before there were supervisors.
func (r *Run) Instrument() {
	for _, w := range r.Workloads {
		spec := w.pod.at("spec")
		spec.add("volumes", Object{"name": RunVolume, "emptyDir": Object{}})
		flags := []any{
			fmt.Sprintf("--grace=%vs", cmp.Or[any](spec["terminationGracePeriodSeconds"], 30)), fmt.Sprint("--finishes=", w.Finishes),
			fmt.Sprint("--await=", slices.ContainsFunc(r.Plan.Events, func(e timeline.Event) bool { return e.Action == sidecar.Start && r.names(e, w) })),
		}
		for _, c := range w.containers() {
			c.add("volumeMounts", Object{"name": RunVolume, "mountPath": sidecar.RunDir})
			args, _ := c["args"].([]string) // of the containers that addSidecar has added
			switch name := c.text("name"); {
			case name == WaitContainer:
				c["args"] = append(args, "--install")
			case name == SidecarContainer:
				setProbeTimeout(c, r.Network)
				c["args"] = append(args, "--attend="+argument(w.Scrapes))
				for _, v := range [][2]string{{sidecar.UIDVariable, "metadata.uid"}, {sidecar.AddressVariable, "status.podIP"}} {
					c.add("env", Object{"name": v[0], "valueFrom": Object{"fieldRef": Object{"fieldPath": v[1]}}})
				}
			case w.Commands[name] != nil:
				c["command"] = slices.Concat([]any{sidecar.RunProgram, "supervise", name}, flags, []any{"--pre-stop=" + argument(c.at("lifecycle", "preStop")), "--"}, w.Commands[name])
			}
		}
	}
}
