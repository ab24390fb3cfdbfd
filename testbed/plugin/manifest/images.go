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

// commandWords returns the words of the commands and arguments of all containers that have an image.
func (r *Run) commandWords(image string) (words []string) {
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

// LocalImage is an entry of spec.images: an image that comes from a path on the user's machine, and is uploaded to the
// cluster. A container uses it by giving the entry's name as its image. Parse sets only Path.
type LocalImage struct {
	Path            string
	Entrypoint, Cmd []string // from the image's configuration
	Reference       string   // the name by which the cluster pulls the image; empty until the image is uploaded
}

// readImages returns the reader of spec.images.
func (e *Experiment) readImages(r *yamldoc.Reader) yamldoc.Read {
	e.Images = map[string]*LocalImage{}
	return named(r, `lines such as "server: bin/server", with names of lower-case letters, digits and hyphens`, isName, func(name string, n *yaml.Node, field string) {
		e.Images[name] = new(LocalImage)
		r.Path(&e.Images[name].Path)(n, field)
	})
}

// resolveImages adapts each container whose image is a name in spec.images. The container gets the reference of the
// uploaded image, and an explicit command.
func (e *Experiment) resolveImages(r *Run) {
	for _, w := range r.Workloads {
		for _, c := range w.containers() {
			name := c.text("image")
			local := e.Images[name]
			if local == nil {
				continue
			}
			r.used["image "+name] = true // for unusedImages
			if local.Reference != "" {
				c["image"] = local.Reference
				c["imagePullPolicy"] = "IfNotPresent"
			}
			local.setCommand(c, e.entrypoints[name])
		}
	}
}

// setCommand gives a container without a command the command that the runtime would take from the image, so that the
// container can be supervised. entrypoint is the image's entry in spec.entrypoints, if any, and takes precedence.
func (l *LocalImage) setCommand(c Object, entrypoint []any) {
	args, isList := c["args"].([]any)
	hasInvalidArgs := c["args"] != nil && !isList // left for the API server to refuse
	if c["command"] != nil || hasInvalidArgs {
		return
	}
	// As in Kubernetes, the container's args replace the image's Cmd, and follow the image's Entrypoint.
	if len(entrypoint) == 0 {
		entrypoint = escapeVariables(l.Entrypoint)
		if len(args) == 0 {
			args = escapeVariables(l.Cmd)
		}
	}
	if command := slices.Concat(entrypoint, args); len(command) > 0 {
		c["command"] = command
		delete(c, "args")
	}
}

// escapeVariables doubles each dollar sign in the words of a command, because the kubelet expands $(NAME).
func escapeVariables(words []string) (list []any) {
	for _, word := range words {
		list = append(list, strings.ReplaceAll(word, "$", "$$"))
	}
	return list
}

// unusedImages returns a warning for each entry of spec.images that no container uses. used is the union of Run.used over all runs.
func (e *Experiment) unusedImages(used map[string]bool) (warnings []string) {
	for _, name := range slices.Sorted(maps.Keys(e.Images)) {
		if !used["image "+name] {
			warnings = append(warnings, fmt.Sprintf("%s: no container uses spec.images.%s; write \"image: %[2]s\"", e.file, name))
		}
	}
	return warnings
}
