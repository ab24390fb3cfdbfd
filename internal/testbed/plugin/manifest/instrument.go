package manifest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
)

// superviseAnnotation with the value "false" leaves the commands of a pod as they are, for a program that must be process 1.
const superviseAnnotation = planetapi.Group + "/supervise"

// commands returns the command of each container that can be supervised. Kubernetes does not tell the entry point of an image.
func (e *Experiment) commands(w Workload, image string) map[string][]any {
	all := map[string][]any{}
	for _, c := range w.pod.at("spec").list("containers") {
		command, _ := c["command"].([]any)
		if len(command) == 0 {
			command = e.entrypoints[c.text("image")]
		}
		if len(command) == 0 && c.text("image") == image {
			command = []any{sidecar.Program}
		}
		if len(command) > 0 && c["tty"] != true && w.pod.at("metadata", "annotations").text(superviseAnnotation) != "false" {
			all[c.text("name")] = command
		}
	}
	return all
}

// Instrument puts a supervisor in front of each command, and has the sidecar record and scrape. It is no part of
// Render, so that the hash of an experiment stays as it was before there were supervisors.
func (r *Run) Instrument() {
	const volume = "planet-run"
	for _, w := range r.Workloads {
		spec := w.pod.at("spec")
		spec.add("volumes", Object{"name": volume, "emptyDir": Object{}})
		flags := []any{
			fmt.Sprintf("--grace=%vs", cmp.Or[any](spec["terminationGracePeriodSeconds"], 30)), fmt.Sprint("--finishes=", w.Finishes),
			fmt.Sprint("--await=", slices.ContainsFunc(r.Plan.Events, func(e timeline.Event) bool { return e.Action == sidecar.Start && r.names(e, w) })),
		}
		for _, c := range w.containers() {
			c.add("volumeMounts", Object{"name": volume, "mountPath": sidecar.RunDir})
			args, _ := c["args"].([]string) // of the containers that addSidecar has added
			switch name := c.text("name"); {
			case name == WaitContainer:
				c["args"] = append(args, "--install")
			case name == SidecarContainer:
				scrapes, _ := json.Marshal(w.Scrapes) // only text and numbers
				c["args"] = append(args, "--attend="+string(scrapes))
				for _, v := range [][2]string{{sidecar.UIDVariable, "metadata.uid"}, {sidecar.AddressVariable, "status.podIP"}} {
					c.add("env", Object{"name": v[0], "valueFrom": Object{"fieldRef": Object{"fieldPath": v[1]}}})
				}
			case w.Commands[name] != nil:
				c["command"] = slices.Concat([]any{sidecar.RunProgram, "supervise", name}, flags, []any{"--"}, w.Commands[name])
			}
		}
	}
}
