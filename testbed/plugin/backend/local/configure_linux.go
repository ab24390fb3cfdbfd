package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/container"
	"github.com/planetmesh/planetmesh/testbed/plugin/image"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

const defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// configure derives how to start each container from the pod's spec and the images.
func (p *pod) configure(ctx context.Context, store *images, hostsFile string) error {
	for _, c := range p.containers {
		unpacked, err := store.get(ctx, c.containerSpec)
		if err == nil {
			c.launch, err = p.launchSpec(c.containerSpec, unpacked)
		}
		if err != nil {
			return fmt.Errorf("container %s: %w", c.Name, err)
		}
		c.launch.Mounts = append(p.mounts(c.containerSpec, store), container.Mount{Source: hostsFile, Target: "/etc/hosts", ReadOnly: true})
		c.status.ImageID = unpacked.ID
	}
	return nil
}

// launchSpec combines the spec of a container with the defaults of its image, as a kubelet and a container runtime do.
// The caller adds the mounts.
func (p *pod) launchSpec(c containerSpec, from image.Unpacked) (container.Spec, error) {
	user, err := userOf(c.SecurityContext.identity, p.workload.Spec.SecurityContext.identity, from)
	if err != nil {
		return container.Spec{}, err
	}
	spec := container.Spec{
		Image: from.Dir, ReadOnly: c.SecurityContext.ReadOnlyRootFilesystem, Network: p.namespace, Hostname: p.hostname,
		User: user, WorkingDir: path.Join("/", cmp.Or(c.WorkingDir, from.Config.WorkingDir)),
	}
	spec.Capabilities = slices.DeleteFunc(container.DefaultCapabilities(), c.dropsCapability)

	// The variables of the image replace the defaults, and the variables of the container replace both.
	own := p.variables(c)
	env := map[string]string{"PATH": defaultPath, "HOSTNAME": p.hostname, "HOME": "/"}
	const homeField = 5 // passwd(5)
	if entry := lookUp(from.Dir, "etc/passwd", strconv.Itoa(user.UID)); len(entry) > homeField {
		env["HOME"] = entry[homeField]
	}
	// Without a delegated cgroup, no CPU limit can throttle the container. The variable tells planet-agent so.
	if container.Delegated() == "" {
		env[sidecar.UnlimitedVariable] = "1"
	}
	// The algorithm is set on the pod's route, and not in the sysctl, so the sidecar gets its name from a variable.
	if algorithm := p.sysctls[manifest.CongestionControl]; algorithm != "" && c.Name == manifest.SidecarContainer {
		env[sidecar.CongestionVariable] = algorithm
	}
	for _, entry := range from.Config.Env {
		name, value, _ := strings.Cut(entry, "=")
		env[name] = value
	}
	maps.Copy(env, own)
	for _, name := range slices.Sorted(maps.Keys(env)) {
		spec.Env = append(spec.Env, name+"="+env[name])
	}

	// command replaces the image's Entrypoint and Cmd, and args replaces only its Cmd.
	if len(c.Command) == 0 {
		spec.Command = slices.Clone(from.Config.Entrypoint)
	}
	if len(c.Command)+len(c.Args) == 0 {
		spec.Command = append(spec.Command, from.Config.Cmd...)
	}
	for _, word := range slices.Concat(c.Command, c.Args) {
		spec.Command = append(spec.Command, expand(word, own))
	}
	if len(spec.Command) == 0 {
		return spec, errors.New("its image has no entry point; set command")
	}
	return spec, nil
}

// dropsCapability reports whether the security context of the container drops a capability.
func (c containerSpec) dropsCapability(name string) bool {
	return slices.ContainsFunc(c.SecurityContext.Capabilities.Drop, func(drop string) bool {
		return strings.EqualFold(drop, "ALL") || strings.EqualFold(drop, name)
	})
}

// userOf returns the user and the group of a container. The container's own security context comes first,
// then the security context that it inherits from the pod, and then the image.
func userOf(own, inherited identity, from image.Unpacked) (container.User, error) {
	if uid := cmp.Or(own.RunAsUser, inherited.RunAsUser); uid != nil {
		from.Config.User = fmt.Sprint(*uid)
	}
	user, err := imageUser(from)
	if gid := cmp.Or(own.RunAsGroup, inherited.RunAsGroup); gid != nil {
		user.GID = int(*gid)
	}
	nonRoot := cmp.Or(own.RunAsNonRoot, inherited.RunAsNonRoot)
	refusesRoot := nonRoot != nil && *nonRoot
	if err == nil && refusesRoot && user.UID == 0 {
		err = errors.New("it has runAsNonRoot, and would run as root; set securityContext.runAsUser")
	}
	return user, err
}

// mounts returns the mounts of a container. Every container gets the agent's libraries, /dev/shm and the list of CPUs.
// manifest.HostImage and manifest.ProjectImage are almost empty, so their containers also get directories of this machine.
// The container's volumes come last.
func (p *pod) mounts(c containerSpec, store *images) []container.Mount {
	mounts := append(slices.Clone(store.libraries), container.Mount{Source: p.dir + "/shm", Target: "/dev/shm"})
	// Language runtimes read the number of CPUs there.
	mounts = append(mounts, container.Mount{Source: "/sys/devices/system", Target: "/sys/devices/system", ReadOnly: true})
	if c.Image == manifest.HostImage {
		mounts = append(mounts, store.host...)
	}
	if c.Image == manifest.ProjectImage {
		mounts = append(mounts, store.projectView...)
		mounts = append(mounts, container.Mount{Source: p.projectCopy() + "/root", Target: store.projectDir})
	}
	volumes := p.workload.Spec.Volumes
	for _, m := range c.VolumeMounts {
		v := volumes[slices.IndexFunc(volumes, func(v volume) bool { return v.Name == m.Name })]
		readOnly := m.ReadOnly || v.ConfigMap != nil || v.Secret != nil || v.DownwardAPI != nil
		mounts = append(mounts, container.Mount{Source: p.volumeDir(m.Name), Target: path.Clean(m.MountPath), ReadOnly: readOnly})
		// On a cluster, planet-wait copies the agent into this volume. Here planet-wait has no process, so a mount provides the agent.
		if m.Name == manifest.RunVolume {
			mounts = append(mounts, container.Mount{Source: store.agent, Target: sidecar.RunProgram, ReadOnly: true})
		}
	}
	return mounts
}

// variables returns the variables of a container's spec, to which its command can refer.
// As in Kubernetes, a value can refer to earlier variables, and a pod of an indexed Job also gets its index.
func (p *pod) variables(c containerSpec) map[string]string {
	values := map[string]string{}
	for _, e := range c.Env {
		values[e.Name] = expand(e.Value, values)
		if e.ValueFrom != nil {
			values[e.Name], _ = fieldOf(p.fixed, e.ValueFrom.FieldRef.FieldPath)
		}
	}
	const index = "JOB_COMPLETION_INDEX"
	if _, set := values[index]; !set && p.workload.indexLabel == jobIndex {
		values[index] = p.fixed.Metadata.Labels[jobIndex]
	}
	return values
}

var (
	reference = regexp.MustCompile(`\$\$|\$\([^)]*\)`)                           // $$ or $(NAME)
	subscript = regexp.MustCompile(`^metadata\.(labels|annotations)\['(.+)'\]$`) // such as metadata.labels['app']
)

// expand replaces $(NAME) and $$, and leaves unknown references (Kubernetes API reference, Container.command).
func expand(text string, values map[string]string) string {
	return reference.ReplaceAllStringFunc(text, func(match string) string {
		if match == "$$" {
			return "$"
		}
		if value, ok := values[match[2:len(match)-1]]; ok {
			return value
		}
		return match
	})
}

// fieldOf returns the value that the downward API has for a fieldPath. known is false if the back end does not support the path.
func fieldOf(p kubeobj.Pod, field string) (value string, known bool) {
	if m := subscript.FindStringSubmatch(field); m != nil && m[1] == "labels" {
		return p.Metadata.Labels[m[2]], true
	} else if m != nil {
		return p.Metadata.Annotations[m[2]], true
	}
	value, known = map[string]string{
		"metadata.name": p.Metadata.Name, "metadata.namespace": p.Metadata.Namespace, "metadata.uid": p.Metadata.UID,
		"spec.nodeName": nodeName, "status.hostIP": routerAddress.String(),
		"status.podIP": p.Status.PodIP.String(), "status.podIPs": p.Status.PodIP.String(),
	}[field]
	return value, known
}
