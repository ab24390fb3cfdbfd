package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/container"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// pod runs the containers of one pod, as a kubelet does.
type pod struct {
	workload     *workload
	fixed        kubeobj.Pod // the fields of the Kubernetes pod that never change; describe adds the status
	hostname     string
	site         string            // empty if the Planet does not select the pod
	sysctls      map[string]string // the sysctls of the pod's network namespace
	dir          string            // the directory with the pod's volumes and the files of its containers
	untrustedDir string            // dir, through a mount that follows no symbolic links; for files that the pod can change
	namespace    string            // the file of the network namespace
	containers   []*podContainer   // the init containers first
	state        *state            // the lock for the status of all pods of the run; its method change wakes WatchPods
}

// podContainer is a container of a pod, over all its restarts.
type podContainer struct {
	containerSpec
	init    bool           // it is an init container
	launch  container.Spec // how to start the container; configure sets it
	restart chan struct{}  // StartExited asks here for a start of the container after its exit

	// pod.state guards these fields.
	status           kubeobj.ContainerStatus
	ready            bool
	process          *container.Container // nil unless the container runs
	log, previousLog *tail                // the output of this and of the previous instance; log is nil before the first start
}

// newPod returns the pod with an index in a workload, with the metadata that Kubernetes would give it.
// The pod has no files yet, and the caller sets the paths.
func newPod(w *workload, index int, address netip.Addr, site string, shared *state) *pod {
	name := w.podName(index)
	p := &pod{workload: w, hostname: cmp.Or(w.Spec.Hostname, name[:min(len(name), 63)]), site: site, state: shared}
	annotations := map[string]string{}
	maps.Copy(annotations, w.Metadata.Annotations)
	if w.indexLabel == jobIndex {
		annotations[jobIndex] = strconv.Itoa(index)
	}
	if site != "" {
		annotations[planetapi.InEffect] = site
	}
	p.fixed.Metadata = kubeobj.Metadata{Name: name, Namespace: Target.Namespace, UID: fmt.Sprintf("%016x", rand.Uint64()), Labels: w.labels(index), Annotations: annotations}
	p.fixed.Spec.NodeName = nodeName
	p.fixed.Spec.RestartPolicy = cmp.Or(w.Spec.RestartPolicy, "Always")
	p.fixed.Status.PodIP = address
	for i, spec := range w.Spec.allContainers() {
		c := &podContainer{containerSpec: spec, init: i < len(w.Spec.InitContainers), status: kubeobj.ContainerStatus{Name: spec.Name}}
		c.restart = make(chan struct{}, 1)
		p.containers = append(p.containers, c)
		described := kubeobj.Container{Name: c.Name, Image: c.Image, Command: c.Command, Args: c.Args}
		if container.Delegated() != "" { // the results must list only limits that are enforced, which needs a cgroup
			described.Resources.Limits = map[string]string{"cpu": c.Resources.Limits.CPU.text, "memory": c.Resources.Limits.Memory.text}
			maps.DeleteFunc(described.Resources.Limits, func(_, text string) bool { return text == "" })
		}
		if c.init {
			p.fixed.Spec.InitContainers = append(p.fixed.Spec.InitContainers, described)
		} else {
			p.fixed.Spec.Containers = append(p.fixed.Spec.Containers, described)
		}
	}
	return p
}

// describe returns the pod with its status. The caller holds the lock of p.state.
func (p *pod) describe() kubeobj.Pod {
	out := p.fixed
	out.Status.Phase = "Pending"
	ready := kubeobj.Condition{Type: "Ready", Status: "True"}
	for _, c := range p.containers {
		if c.init {
			out.Status.InitContainerStatuses = append(out.Status.InitContainerStatuses, c.status)
			continue
		}
		out.Status.ContainerStatuses = append(out.Status.ContainerStatuses, c.status)
		if c.log != nil { // the container has started at least once
			out.Status.Phase = "Running"
		}
		if !c.ready {
			ready.Status = "False"
		}
	}
	out.Status.Conditions = kubeobj.Conditions{ready}
	return out
}

// volumeDir returns the directory of a volume on this machine. The sidecar's volumes are where sidecar.Volumes expects them.
func (p *pod) volumeDir(name string) string {
	switch name {
	case manifest.InfoVolume:
		return p.dir + sidecar.InfoDir
	case manifest.OutputVolume:
		return p.dir + sidecar.OutputDir
	case manifest.RunVolume:
		return p.dir + sidecar.RunDir
	}
	return p.dir + "/volumes/" + name
}

// createVolumes creates the directories of the pod's volumes, with the files of their ConfigMaps and Secrets.
// files has the content of each ConfigMap and Secret, by "Kind/name" and then by key.
func (p *pod) createVolumes(files map[string]map[string][]byte) (err error) {
	create := func(dir string) { // every user may write, because under sudo a program can change its user
		err = errors.Join(err, os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o777))
	}
	for _, dir := range []string{"/shm", sidecar.InfoDir, sidecar.OutputDir, sidecar.RunDir} {
		create(p.dir + dir)
	}
	for _, v := range p.workload.Spec.Volumes {
		create(p.volumeDir(v.Name))
		source, mode := v.source()
		for key, content := range files[source] {
			file := filepath.Join(p.volumeDir(v.Name), key)
			err = errors.Join(err, os.WriteFile(file, content, mode), os.Chmod(file, mode))
		}
	}
	return errors.Join(err, sidecar.Volumes(p.dir).Create(), os.WriteFile(p.dir+sidecar.LocationFile, []byte(p.site), 0o644))
}

// run runs the init containers one after the other, and then the other containers together. It returns when ctx ends,
// or when an init container fails. planet-wait gets no process: in its place, run waits until all conditions are closed.
func (p *pod) run(ctx context.Context, conditions ...<-chan struct{}) {
	var running sync.WaitGroup
	defer running.Wait()
	for _, c := range p.containers {
		switch {
		case c.Name == manifest.WaitContainer && c.Image == manifest.BuiltInAgent:
			p.state.change(func() { c.status.State = kubeobj.ContainerState{Running: &struct{}{}} })
			for _, met := range conditions {
				select {
				case <-met:
				case <-ctx.Done():
					return
				}
			}
			p.state.change(func() { c.status.State = terminated(0, "Completed") })
		case !c.init:
			running.Go(func() { p.keepRunning(ctx, c) })
		default:
			succeeded := p.keepRunning(ctx, c)
			if !succeeded {
				return
			}
		}
	}
}

// keepRunning runs a container, and restarts it as the pod's restart policy says. Like a kubelet, it restarts at once
// the first time, and then after 10 s to 5 min (Kubernetes: Pod Lifecycle, "Container restarts").
// It returns true when an init container has succeeded. For other containers, it returns only when ctx ends,
// because StartExited can start a container that the policy does not restart.
func (p *pod) keepRunning(ctx context.Context, c *podContainer) bool {
	policy := p.fixed.Spec.RestartPolicy
	for backoff := time.Duration(0); ; backoff = min(max(2*backoff, 10*time.Second), 5*time.Minute) {
		output := &tail{limit: maxLog}
		if p.isSupervised(c) {
			output.limit = maxSupervisedLog
		}
		p.state.change(func() {
			c.previousLog = c.log
			c.log = output
		})
		end, err := p.runOnce(ctx, c, output)
		if err != nil {
			fmt.Fprintln(output, err)
			end = terminated(128, "StartError: "+err.Error()) // containerd reports a failed start with this code
		}
		p.state.change(func() {
			c.status.State = end
			c.ready = false
			c.process = nil
		})
		succeeded := end.Terminated.ExitCode == 0
		completed := succeeded && (c.init || policy == "OnFailure")
		final := policy == "Never" || completed // the policy does not restart the container
		var due <-chan time.Time                // stays nil if the policy does not restart the container
		switch {
		case final && c.init:
			return succeeded
		case !final:
			due = time.After(backoff)
		}
		select {
		case <-due:
		case <-c.restart:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return false
		}
		p.state.change(func() {
			c.restart = make(chan struct{}, 1) // drops a request that came together with the end of the back-off
			c.status.State = kubeobj.ContainerState{}
			c.status.LastState = end
			c.status.RestartCount++
		})
	}
}

// isSupervised reports whether the command of a container runs under the sidecar's supervisor.
func (p *pod) isSupervised(c *podContainer) bool { return p.workload.rendered.Commands[c.Name] != nil }

// runOnce starts one instance of a container with its cgroup and its readiness probe, and waits for its exit.
// It returns the terminated state, or an error if the container could not start.
func (p *pod) runOnce(ctx context.Context, c *podContainer, output io.Writer) (end kubeobj.ContainerState, err error) {
	spec := c.launch
	spec.Dir, err = os.MkdirTemp(p.dir, "container")
	if err != nil {
		return end, err
	}
	defer func() { _ = os.RemoveAll(spec.Dir) }() // run.close tries again
	if parent := container.Delegated(); parent != "" {
		limits := c.Resources.Limits
		spec.Cgroup, err = parent.Child(container.Limits{CPUs: limits.CPU.amount, Memory: int64(limits.Memory.amount)})
		if err != nil {
			return end, err
		}
		defer func() { _ = os.Remove(string(spec.Cgroup)) }() // after an error, systemd removes the cgroup
	}
	var probing sync.WaitGroup
	defer probing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	started, err := container.Start(ctx, spec, output)
	if err != nil {
		return end, err
	}
	p.state.change(func() {
		c.status.State = kubeobj.ContainerState{Running: &struct{}{}}
		c.ready = c.ReadinessProbe == nil
		c.process = started
	})
	if c.ReadinessProbe != nil {
		probing.Go(func() { p.watchReadiness(ctx, c, started) })
	}
	switch code := started.Wait(); {
	case code == 0:
		return terminated(code, "Completed"), nil
	case spec.Cgroup.OOMKilled():
		return terminated(code, "OOMKilled"), nil
	default:
		return terminated(code, "Error"), nil
	}
}

func terminated(code int, reason string) kubeobj.ContainerState {
	return kubeobj.ContainerState{Terminated: &struct {
		ExitCode int
		Reason   string
	}{code, reason}}
}
