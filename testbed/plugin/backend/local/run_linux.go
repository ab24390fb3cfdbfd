package local

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/container"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// run is one run of an experiment on this machine. It implements backend.Run, which describes the exported methods.
// The embedded emulator has the methods that concern the Planet.
type run struct {
	*emulator
	id, dir string // the experiment's ID, and the directory with all files of the run
	objects *objects
	project *manifest.Copy // nil unless pods use manifest.ProjectImage
	pods    []*pod

	ctx        context.Context // the pods run until close cancels this context
	cancel     context.CancelFunc
	running    sync.WaitGroup // the goroutines of the pods and of the emulator
	peersKnown chan struct{}  // closed by the first SetPeers
	peersOnce  sync.Once
	captures   atomic.Uint32 // the number of captures that have been started

	podState  state // guards all below, and the status of all pods
	podsExist bool  // true from CreateWorkloads until close
	visited   bool  // a user has run a command in a pod, or connected to it
	failure   error // why the pods will never start
}

// newRun gives each pod its address and its site.
func newRun(id, machineDir string, rendered *manifest.Run, all *objects) *run {
	r := &run{emulator: newEmulator(rendered.Planet), id: id, dir: machineDir + "/run/current", objects: all, project: rendered.Copy,
		peersKnown: make(chan struct{})}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	for _, w := range all.workloads {
		for index := range w.rendered.Pods {
			p := newPod(w, index, podAddress(len(r.pods)), rendered.Site(w.rendered, index), &r.podState)
			name := p.fixed.Metadata.Name
			p.dir = r.dir + "/pods/" + name
			p.untrustedDir = machineDir + "/untrusted/current/pods/" + name
			p.namespace = r.namespaces() + "/" + name
			p.sysctls = w.sysctls(rendered.TCP)
			r.pods = append(r.pods, p)
		}
	}
	return r
}

// These paths are the /etc/hosts of all pods, the file of the router's network namespace, and the directory with the
// files of the pods' network namespaces.

func (r *run) hostsFile() string  { return r.dir + "/hosts" }
func (r *run) router() string     { return r.dir + "/router" }
func (r *run) namespaces() string { return r.dir + "/netns" }

func (r *run) CreateSupport(context.Context) error {
	if err := newRouter(r.router()); err != nil {
		return err
	}
	return os.WriteFile(r.hostsFile(), hosts(r.pods, r.objects.services), 0o644)
}

// CreateWorkloads creates the network namespace and the volumes of each pod, and then starts the pods and the emulator.
// A pod's programs wait for SetPeers. If the pod has a site, they also wait until the Planet is in effect.
func (r *run) CreateWorkloads(ctx context.Context) error {
	for _, p := range r.pods {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err := errors.Join(connect(p.namespace, r.router(), p.fixed.Status.PodIP, p.sysctls), p.createVolumes(r.objects.files),
			p.mountProject(r.project)); err != nil {
			return fmt.Errorf("pod %s: %w", p.fixed.Metadata.Name, err)
		}
	}
	var shaped []planetapi.Pod // the pods that have a site, and whose traffic the emulator therefore shapes
	for _, p := range r.pods {
		conditions := []<-chan struct{}{r.peersKnown}
		if p.site != "" {
			conditions = append(conditions, r.inEffect)
			meta := p.fixed.Metadata
			shaped = append(shaped, planetapi.Pod{Name: meta.Name, UID: meta.UID, Addresses: []string{p.fixed.Status.PodIP.String()}, Node: nodeName, Location: p.site})
		}
		r.running.Go(func() { p.run(r.ctx, conditions...) })
	}
	r.running.Go(func() {
		err := r.enforce(r.ctx, r.namespaces(), shaped)
		r.podState.change(func() { r.failure = err })
	})
	r.podState.change(func() { r.podsExist = true })
	return nil
}

// Schedule has nothing to do, because this machine is the only node.
func (*run) Schedule(context.Context) error { return nil }

// SetPeers gives each pod the list of all pods and their addresses, and lets the waiting pods go on.
// It replaces the file of each pod by a rename, so that a pod never reads a part of the text.
func (r *run) SetPeers(_ context.Context, text string) error {
	for _, p := range r.pods {
		if err := os.WriteFile(p.untrustedDir+"/peers", []byte(text), 0o644); err != nil {
			return err
		}
		if err := os.Rename(p.untrustedDir+"/peers", p.untrustedDir+sidecar.PeersFile); err != nil {
			return err
		}
	}
	r.peersOnce.Do(func() { close(r.peersKnown) })
	return nil
}

// list returns the pods with their current status, as an API server would.
func (r *run) list() (pods []kubeobj.Pod) {
	r.podState.Lock()
	defer r.podState.Unlock()
	if !r.podsExist {
		return nil
	}
	for _, p := range r.pods {
		described := p.describe()
		if r.failure != nil {
			described.Status.Phase = "Failed"
			described.Status.Reason = "NetworkNotReady"
			described.Status.Message = r.failure.Error()
		}
		pods = append(pods, described)
	}
	return pods
}

func (r *run) Pods(context.Context) ([]kubeobj.Pod, error) { return r.list(), nil }

func (r *run) WatchPods(ctx context.Context, changed func([]kubeobj.Pod)) error {
	return r.podState.watch(ctx, func() { changed(r.list()) })
}

// Warnings names the containers that wait for a restart.
func (r *run) Warnings(context.Context) (events []kubectl.Event, _ error) {
	for _, p := range r.list() {
		for _, c := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
			if end := c.State.Terminated; end != nil && end.ExitCode != 0 {
				e := kubectl.Event{Message: fmt.Sprintf("container %s exited with code %d (%s)", c.Name, end.ExitCode, end.Reason)}
				e.Metadata.UID = p.Metadata.UID + "/" + c.Name
				e.InvolvedObject.Kind = "Pod"
				e.InvolvedObject.Name = p.Metadata.Name
				events = append(events, e)
			}
		}
	}
	return events, nil
}

// Notes tells the report's reader what may have made the results differ from the results on a cluster.
func (r *run) Notes() (notes []string) {
	r.podState.Lock()
	if r.visited {
		notes = append(notes, "planet exec or planet forward reached a pod during the run, which may have changed its results")
	}
	r.podState.Unlock()
	limited := slices.ContainsFunc(r.objects.workloads, (*workload).hasLimits)
	if limited && container.Delegated() == "" {
		notes = append(notes, "CPU and memory limits were not enforced; that needs cgroup v2, and a systemd that delegates the controllers cpu and memory")
	}
	for _, s := range r.objects.services {
		selected := slices.DeleteFunc(slices.Clone(r.pods), func(p *pod) bool { return !s.Spec.selects(p.fixed.Metadata.Labels) })
		if s.Spec.ClusterIP != "None" && len(selected) > 1 {
			notes = append(notes, fmt.Sprintf("the Service %s did not balance the load; its name had the addresses of all its %d pods", s.Metadata.Name, len(selected)))
		}
	}
	return notes
}

// hasLimits reports whether one of the user's containers has a limit for CPU or memory.
func (w *workload) hasLimits() bool {
	return slices.ContainsFunc(w.Spec.allContainers(), func(c containerSpec) bool {
		return c.isUserContainer() && c.Resources.Limits != resources{}
	})
}

// close kills the pods, removes their namespaces and files, and returns their names.
func (r *run) close() (deleted []string, _ error) {
	r.cancel()
	r.running.Wait()
	for _, p := range r.list() {
		deleted = append(deleted, "pod/"+p.Metadata.Name)
	}
	r.podState.change(func() { r.podsExist = false })
	r.state.change(func() { r.created = false }) // deletes the Planet; these fields belong to the emulator
	// Unmount fails for a mount that was never made. If a mount stays, RemoveAll reports it.
	_ = unix.Unmount(r.router(), unix.MNT_DETACH)
	for _, p := range r.pods {
		_ = unix.Unmount(p.namespace, unix.MNT_DETACH)
		_ = unix.Unmount(p.projectCopy()+"/root", unix.MNT_DETACH)
	}
	return deleted, os.RemoveAll(r.dir)
}
