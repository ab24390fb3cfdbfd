package local

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// validate checks the pod template of a workload for what the types of the schema cannot express. It refuses what an API
// server would refuse, and what this back end cannot provide. files has the ConfigMaps and Secrets, by "Kind/name".
func (w *workload) validate(files map[string]map[string][]byte, replay bool) error {
	s := w.Spec
	// This machine is the only node, so it cannot meet scheduling constraints. In a replay, they are only preferences.
	scheduling := map[string]json.RawMessage{
		"affinity": s.Affinity, "nodeSelector": s.NodeSelector, "tolerations": s.Tolerations, "topologySpreadConstraints": s.TopologySpreadConstraints,
	}
	for _, field := range slices.Sorted(maps.Keys(scheduling)) {
		if value := scheduling[field]; value != nil && string(value) != "null" && !replay {
			return unsupported(field)
		}
	}
	// A workload whose programs are meant to exit must not restart them, and every other workload must.
	alwaysRestarts := cmp.Or(s.RestartPolicy, "Always") == "Always"
	mustKeepRunning := !w.rendered.Finishes
	if alwaysRestarts != mustKeepRunning {
		return errors.New("restartPolicy: want Never or OnFailure in a Job, and Always in a StatefulSet or Deployment")
	}
	for _, name := range []string{s.Hostname, s.Subdomain} {
		if name != "" && !isName(name) {
			return fmt.Errorf("hostname, subdomain or serviceName %.64q; want a DNS label", name)
		}
	}
	for _, sysctl := range s.SecurityContext.Sysctls {
		if !isSysctl(sysctl.Name) {
			return unsupported(fmt.Sprintf("the sysctl %.64q", sysctl.Name))
		}
		if sysctl.Name == manifest.CongestionControl && !manifest.IsCongestionControl(sysctl.Value) {
			return fmt.Errorf("sysctl %s: %.40q; want the name of an algorithm, such as cubic", sysctl.Name, sysctl.Value)
		}
	}
	volumes := map[string]bool{}
	for _, v := range s.Volumes {
		if err := cmp.Or(addName(volumes, v.Name), v.validate(files)); err != nil {
			return fmt.Errorf("volume %.64q: %w", v.Name, err)
		}
	}
	containers := map[string]bool{}
	for _, c := range s.allContainers() {
		if err := cmp.Or(addName(containers, c.Name), c.validate(volumes)); err != nil {
			return fmt.Errorf("container %.64q: %w", c.Name, err)
		}
	}
	if slices.ContainsFunc(s.InitContainers, func(c containerSpec) bool { return c.ReadinessProbe != nil }) {
		return unsupported("a readinessProbe in an init container")
	}
	return nil
}

// allContainers returns the init containers, and then the other containers.
func (s podSpec) allContainers() []containerSpec {
	return slices.Concat(s.InitContainers, s.Containers)
}

// isUserContainer reports whether a container is neither planet-wait nor the sidecar, which the runner adds.
func (c containerSpec) isUserContainer() bool {
	return c.Name != manifest.WaitContainer && c.Name != manifest.SidecarContainer
}

// addName adds a name to a set. It refuses an invalid name, and a name that the set has already.
func addName(names map[string]bool, name string) error {
	if !isName(name) || names[name] {
		return errors.New("want a name of lower-case letters, digits and hyphens, and each name once")
	}
	names[name] = true
	return nil
}

func countTrue(conditions ...bool) int {
	return len(slices.DeleteFunc(conditions, func(holds bool) bool { return !holds }))
}

// validate checks a volume. The only supported downwardAPI volume is manifest.InfoVolume, which the runner adds,
// and whose files the back end writes itself.
func (v volume) validate(files map[string]map[string][]byte) error {
	switch source, _ := v.source(); {
	case v.DownwardAPI != nil && v.Name != manifest.InfoVolume:
		return unsupported("downwardAPI")
	case countTrue(v.EmptyDir != nil, v.ConfigMap != nil, v.Secret != nil) > 1:
		return errors.New("want only one of emptyDir, configMap and secret")
	case source != "" && files[source] == nil:
		return fmt.Errorf("the experiment has no %s; add that object to the file", source)
	}
	return nil
}

// source returns the "Kind/name" of the object that has the volume's files, or "", and the mode of the files.
func (v volume) source() (string, fs.FileMode) {
	mode := func(bits uint16) fs.FileMode { return fs.FileMode(cmp.Or(bits, 0o644)).Perm() }
	switch {
	case v.ConfigMap != nil:
		return "ConfigMap/" + v.ConfigMap.Name, mode(v.ConfigMap.DefaultMode)
	case v.Secret != nil:
		return "Secret/" + v.Secret.SecretName, mode(v.Secret.DefaultMode)
	}
	return "", 0
}

// validate checks a container. volumes has the names of the pod's volumes.
func (c containerSpec) validate(volumes map[string]bool) error {
	if c.Image == "" {
		return errors.New("want an image, such as $(planet.project) for the programs of this machine")
	}
	targets := map[string]bool{"/": true} // the paths that are taken; the image has the root
	for _, m := range c.VolumeMounts {
		if !volumes[m.Name] || !path.IsAbs(m.MountPath) || targets[path.Clean(m.MountPath)] {
			return fmt.Errorf("volumeMounts[%.63s]: want the name of a volume, and an absolute mountPath of its own", m.Name)
		}
		targets[path.Clean(m.MountPath)] = true
	}
	for _, e := range c.Env {
		invalidName := e.Name == "" || strings.Contains(e.Name, "=")
		hasTwoValues := e.Value != "" && e.ValueFrom != nil
		if invalidName || hasTwoValues {
			return fmt.Errorf("env[%.63s]: want a name without =, and either value or valueFrom", e.Name)
		}
		if e.ValueFrom == nil {
			continue
		}
		if _, known := fieldOf(kubeobj.Pod{}, e.ValueFrom.FieldRef.FieldPath); !known {
			return unsupported(fmt.Sprintf("the fieldPath %.64q", e.ValueFrom.FieldRef.FieldPath))
		}
	}
	return c.validateProbe()
}

// validateProbe checks the readiness probe of a container, if there is one.
func (c containerSpec) validateProbe() error {
	p := c.ReadinessProbe
	if p == nil {
		return nil
	}
	handlers := countTrue(p.Exec != nil, p.HTTPGet != nil, p.TCPSocket != nil)
	lacksCommand := p.Exec != nil && len(p.Exec.Command) == 0
	if handlers != 1 || lacksCommand {
		return errors.New("readinessProbe: want one of exec.command, httpGet and tcpSocket")
	}
	badHTTPPort := p.HTTPGet != nil && c.port(p.HTTPGet.Port) == 0
	badTCPPort := p.TCPSocket != nil && c.port(p.TCPSocket.Port) == 0
	if badHTTPPort || badTCPPort {
		return errors.New("readinessProbe: want a port from 1 to 65535, or the name of one of the container's ports")
	}
	return nil
}

// port returns the number of a port that is given by its number, or by its name in the container's ports.
// It returns 0 if there is no such port.
func (c containerSpec) port(key scalar) uint16 {
	if number, err := strconv.ParseUint(string(key), 10, 16); err == nil {
		return uint16(number)
	}
	for _, p := range c.Ports {
		if p.Name != "" && p.Name == string(key) {
			return p.ContainerPort
		}
	}
	return 0
}
