package manifest

import "slices"

// UnbufferOutput makes Python write each line at once, as it does to a terminal. Python collects its output to a pipe,
// and loses that output when a signal ends the program. Like Instrument, UnbufferOutput does not change the hash of an experiment.
func (r *Run) UnbufferOutput() {
	const name = "PYTHONUNBUFFERED"
	for _, w := range r.Workloads {
		for _, c := range w.programs() {
			if w.Commands[c.text("name")] != nil && !slices.Contains(variablesOf(c), name) {
				c.add("env", Object{"name": name, "value": "1"})
			}
		}
	}
}

// variablesOf returns the names in the env list of a container.
func variablesOf(container Object) (names []string) {
	for _, variable := range container.list("env") {
		names = append(names, variable.text("name"))
	}
	return names
}
