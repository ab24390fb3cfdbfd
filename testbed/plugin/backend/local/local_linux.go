package local

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/testbed/container"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/testbed/plugin/image"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

const nodeName = "local"

// machine implements backend.Backend, which describes the methods. It runs in the process that Isolate has started.
// Its files are in container.Scratch, a tmpfs that only this process sees. The images, the pods and all their files thus
// end with the process, even after a kill.
type machine struct {
	dir     string // has the images in images/, the current run in run/, and a second mount of run/ in untrusted/
	images  *images
	current *run // nil between runs
}

// Isolated reports whether Isolate has started this process.
func Isolated() bool { return container.Isolated() }

// Isolate runs the program again in namespaces of its own, and exits. It returns nil only in that second process.
func Isolate(ctx context.Context) error { return container.Isolate(ctx) }

// Caller returns the ID of the user who has called Isolate.
func Caller() string {
	user, _, _ := strings.Cut(container.Caller(), ":")
	return user
}

// Open returns the back end. The process must have called Dispatch and Isolate.
func Open(progress io.Writer) (backend.Backend, error) {
	dir, err := os.MkdirTemp(container.Scratch, "")
	if err != nil {
		return nil, err
	}
	builtIn, err := newImages(dir+"/images", progress)
	if err != nil {
		return nil, err
	}
	if err := os.Mkdir(dir+"/run", 0o755); err != nil {
		return nil, err
	}
	// A pod can put symbolic links into its volumes, which could point to any file of this machine.
	// This process therefore reads the volumes through a second mount that follows no symbolic links.
	return &machine{dir: dir, images: builtIn}, container.BindWithoutSymlinks(dir+"/run", dir+"/untrusted")
}

func (*machine) Target() kubectl.Target { return Target }

func (*machine) Agent(context.Context) (kubectl.Info, error) {
	return kubectl.Info{Image: manifest.BuiltInAgent, Protocol: sidecar.Protocol, Revision: sidecar.Revision}, nil
}

func (*machine) CheckAccess(context.Context, []string) error { return nil }

func (*machine) Describe(context.Context) (backend.Description, error) {
	var system unix.Utsname
	err := unix.Uname(&system)
	node := results.Node{
		Labels:                  map[string]string{results.CPUsLabel: strconv.Itoa(runtime.NumCPU())},
		Architecture:            runtime.GOARCH,
		CPU:                     valueIn("/proc/cpuinfo", "model name", ":"),
		OSImage:                 valueIn("/etc/os-release", "PRETTY_NAME", "="),
		KernelVersion:           unix.ByteSliceToString(system.Release[:]),
		ContainerRuntimeVersion: "planet://" + version.String(),
	}
	return backend.Description{Nodes: map[string]results.Node{nodeName: node}, NetworkLead: 50 * time.Millisecond}, err
}

// valueIn returns the first value of a key in a file of the system, or "".
func valueIn(file, key, separator string) string {
	text, _ := os.ReadFile(file) // not every system has the file
	for line := range strings.Lines(string(text)) {
		if name, value, _ := strings.Cut(line, separator); strings.TrimSpace(name) == key {
			return strings.Trim(value, "\" \t\n")
		}
	}
	return ""
}

func (m *machine) LoadImages(_ context.Context, _ string, set *image.Set) (map[string]string, error) {
	return m.images.load(set)
}

func (*machine) RemoveImages(context.Context, string) ([]string, error) { return nil, nil }

func (*machine) Check(_ context.Context, rendered *manifest.Run) error {
	_, err := readObjects(rendered)
	return err
}

// Prepare validates the objects, and derives how to start each container. It pulls the images that are missing.
func (m *machine) Prepare(ctx context.Context, id string, rendered *manifest.Run) (backend.Run, error) {
	if m.current != nil {
		return nil, errors.New("the previous run has not been cleaned")
	}
	objects, err := readObjects(rendered)
	if err != nil {
		return nil, err
	}
	if err := m.images.addProject(rendered.Copy); err != nil {
		return nil, err
	}
	r := newRun(id, m.dir, rendered, objects)
	for _, p := range r.pods {
		if err := p.configure(ctx, m.images, r.hostsFile()); err != nil {
			r.cancel()
			return nil, fmt.Errorf("%s: %w", p.workload.source, err)
		}
	}
	m.current = r
	return r, nil
}

func (m *machine) Clean(_ context.Context, id string, _ []string) ([]string, error) {
	r := m.current
	if r == nil || r.id != id {
		return nil, nil
	}
	m.current = nil
	return r.close()
}
