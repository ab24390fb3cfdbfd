package manifest

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/testbed/plugin/quota"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// A container with "image: $(planet.project)" runs on a copy of the project's files, so the user need not build an image.
// There are two ways:
//   - With a base image (spec.project.image), the container runs that image, and an init container unpacks the copy.
//   - Without a base image, the container runs the programs of the user's machine. Only the local back end can do that.

// ProjectImage is the value of $(planet.project). Without a base image, only the local back end has it.
const ProjectImage = "planet.invalid/project"

// The names that bring a project into a container on a base image. The init container ProjectContainer unpacks
// ProjectFile into a volume, which the user's containers mount at ProjectDir.
const (
	ProjectDir       = "/project"
	ProjectContainer = "planet-project" // also the name of its image, and of the volume
	ProjectFile      = "project.tar"    // the only file of that image
)

// Limits of spec.project.maxSize.
const (
	DefaultProjectSize = 256 << 20
	maxProjectSize     = 8 << 30
)

// Project is spec.project. Parse sets the first four fields.
type Project struct {
	Directory string
	Include   []string // paths below Directory; nil: all
	MaxSize   int64    // bytes
	Image     string   // the base image; empty: the programs of this machine

	Reference string // with a base image: the image of ProjectContainer, once that is uploaded
	Copy      *Copy  // without a base image: what the local back end gives to the containers
}

// Copy describes the files and the environment that the local back end gives to a container with ProjectImage.
type Copy struct {
	Files string // the directory with the unpacked snapshot
	Dir   string // where the container has the files
	Env   []string
	View  hostview.View // the files of the user's machine that the container sees
}

// readProject sets the defaults of e.Project, and returns the reader of spec.project.
func (e *Experiment) readProject(r *yamldoc.Reader) yamldoc.Read {
	p := &e.Project
	*p = Project{Directory: filepath.Dir(e.file), MaxSize: DefaultProjectSize}
	include := func(n *yaml.Node, field string) {
		p.Include = []string{}
		r.List(n, field, "a list of paths", maxNames, func(n *yaml.Node, field string) {
			var name string
			r.Matched(&name, "a relative path inside the project", filepath.IsLocal)(n, field)
			p.Include = append(p.Include, filepath.Clean(name))
		})
	}
	return func(n *yaml.Node, field string) {
		r.Mapping(n, field, "keys and values",
			yamldoc.Optional("directory", r.Path(&p.Directory)),
			yamldoc.Optional("include", include),
			yamldoc.Optional("maxSize", size(r, &p.MaxSize, 1<<20, maxProjectSize)),
			yamldoc.Optional("image", r.Matched(&p.Image, "an image",
				func(image string) bool { return image != "" && image != HostImage && image != ProjectImage })),
		)
	}
}

// size returns a reader for a number of bytes from least to most, which is written as a Kubernetes quantity such as 64Mi.
func size(r *yamldoc.Reader, out *int64, least, most int64) yamldoc.Read {
	return yamldoc.Parsed(r, out, fmt.Sprintf("a size from %dKi to %dMi", least>>10, most>>20), func(text string) (int64, error) {
		var q quota.Quantity
		err := q.UnmarshalJSON([]byte(text))
		bytes := int64(q / quota.One)
		if err == nil && (bytes < least || bytes > most) {
			err = strconv.ErrRange
		}
		return bytes, err
	})
}

// UsesProjectOnHost reports whether a container runs the project without a base image. Only such a container keeps ProjectImage.
func (r *Run) UsesProjectOnHost() bool { return r.usesImage(ProjectImage) }

// projectVariables returns the names of the environment variables that the containers with ProjectImage set.
func (r *Run) projectVariables() (names []string) {
	for _, w := range r.Workloads {
		for _, c := range w.containers() {
			if c.text("image") == ProjectImage {
				names = append(names, variablesOf(c)...)
			}
		}
	}
	return names
}

// resolveProject gives the containers with ProjectImage their base image, and a volume for the copy of the project.
func (e *Experiment) resolveProject(r *Run) error {
	r.Copy = e.Project.Copy
	for i, w := range r.Workloads {
		for _, c := range w.containers() {
			switch {
			case c.text("image") != ProjectImage:
				continue
			case c["command"] == nil:
				return fmt.Errorf("%s: %s: a container with $(planet.project) has no command; add a command", w.source, w.Name)
			case e.Project.Image == "":
				continue // the container keeps ProjectImage, and runs the programs of this machine
			case !e.Sidecar || e.Images[ProjectContainer] != nil:
				return fmt.Errorf("%s: spec.project.image needs the sidecar, and the name %s in spec.images for itself", e.file, ProjectContainer)
			}
			c["image"] = e.Project.Image
			c.setDefault("workingDir", ProjectDir)
			c.add("volumeMounts", Object{"name": ProjectContainer, "mountPath": ProjectDir})
			r.Workloads[i].projectImage = cmp.Or(e.Project.Reference, ProjectContainer)
		}
	}
	return nil
}

// addProjectContainer adds an init container that unpacks the project before the user's init containers run.
// That container runs the copy of planet-agent in RunVolume, so the base image need not have any program for that.
func (w Workload) addProjectContainer(user any) {
	c := agentContainer(ProjectContainer, w.projectImage, user, "unpack", "/"+ProjectFile, ProjectDir)
	c["command"] = []string{sidecar.RunProgram}
	c.add("volumeMounts", Object{"name": ProjectContainer, "mountPath": ProjectDir})
	w.prependInitContainer(c)
	w.pod.at("spec").add("volumes", Object{"name": ProjectContainer, "emptyDir": Object{}})
}

// prependInitContainer makes c the first init container. It appends c with Object.add, and then moves c to the front.
func (w Workload) prependInitContainer(c Object) {
	spec := w.pod.at("spec")
	spec.add("initContainers", c)
	if list, ok := spec["initContainers"].([]any); ok {
		spec["initContainers"] = slices.Concat(list[len(list)-1:], list[:len(list)-1])
	}
}
