package manifest

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// Images that only the local back end has. No registry can have their domain (RFC 6761, section 6.4).
const (
	HostImage    = "planet.invalid/host"  // the programs of the user's machine
	BuiltInAgent = "planet.invalid/agent" // the running program, as planet-agent
)

// words returns the commands and arguments of the containers that have an image.
func (r *Run) words(image string) (words []string) {
	for _, w := range r.Workloads {
		for _, c := range w.containers() {
			if c.text("image") != image {
				continue
			}
			for _, key := range []string{"command", "args"} {
				list, _ := c[key].([]any)
				for _, word := range list {
					words = append(words, fmt.Sprint(word))
				}
			}
		}
	}
	return words
}

// UsesHost reports whether a container has HostImage.
func (r *Run) UsesHost() bool { return r.usesImage(HostImage) }

func (r *Run) usesImage(image string) bool {
	return slices.ContainsFunc(r.Workloads, func(w Workload) bool {
		return slices.ContainsFunc(w.containers(), func(c Object) bool { return c.text("image") == image })
	})
}

// LocalImage is an entry of spec.images. Parse sets only Path.
type LocalImage struct {
	Path            string
	Entrypoint, Cmd []string // of the image's configuration
	Reference       string   // in the cluster; empty until the image is uploaded
}

func (e *Experiment) readImages(r *yamldoc.Reader) yamldoc.Read {
	e.Images = map[string]*LocalImage{}
	return named(r, `lines such as "server: bin/server", with names of lower-case letters, digits and hyphens`, isName, func(name string, n *yaml.Node, field string) {
		e.Images[name] = new(LocalImage)
		r.Path(&e.Images[name].Path)(n, field)
	})
}

// resolveImages gives each container that names an image of spec.images the reference. It also spells out the command
// that the runtime would take from the image, so that the container can be supervised.
func (e *Experiment) resolveImages(r *Run) {
	literal := func(words []string) (list []any) {
		for _, word := range words {
			list = append(list, strings.ReplaceAll(word, "$", "$$")) // the kubelet expands $(NAME)
		}
		return list
	}
	for _, w := range r.Workloads {
		for _, c := range w.containers() {
			name := c.text("image")
			local := e.Images[name]
			if local == nil {
				continue
			}
			if r.used["image "+name] = true; local.Reference != "" {
				c["image"], c["imagePullPolicy"] = local.Reference, "IfNotPresent"
			}
			entrypoint := e.entrypoints[name]
			args, isList := c["args"].([]any)
			if c["command"] != nil || c["args"] != nil && !isList { // the API server refuses what is no list
				continue
			}
			if len(entrypoint) == 0 {
				if entrypoint = literal(local.Entrypoint); len(args) == 0 {
					args = literal(local.Cmd)
				}
			}
			if command := slices.Concat(entrypoint, args); len(command) > 0 {
				c["command"] = command
				delete(c, "args")
			}
		}
	}
}

// unusedImages returns a warning for each image of spec.images that used lacks.
func (e *Experiment) unusedImages(used map[string]bool) (warnings []string) {
	for _, name := range slices.Sorted(maps.Keys(e.Images)) {
		if !used["image "+name] {
			warnings = append(warnings, fmt.Sprintf("%s: no container uses spec.images.%s; write \"image: %[2]s\"", e.file, name))
		}
	}
	return warnings
}
