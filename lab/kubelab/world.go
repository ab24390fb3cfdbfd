//go:build linux

package kubelab

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab/boxspec"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// World is a running laboratory. It is safe for concurrent use.
type World struct {
	lab      labName
	options  Options
	assets   *Assets
	lock     *lock
	net      *netlab.World
	hosts    map[string]*Host
	routers  map[string]*Host
	services map[string]*Host
	operator *Operator
	upstream *upstream // nil unless the hosts are fresh

	closeOnce sync.Once
	closeErr  error
}

// Options say what a world is like. The zero value is the reference deployment with eight fresh hosts,
// whose routers forward nothing yet.
type Options struct {
	// Hosts are the names of the machines on the LANs that there are, out of [netlab.ReferenceHosts]; nil means all eight.
	Hosts []string
	// Version is the minor version of Kubernetes, such as "1.34"; empty means that of KUBE_VERSION, and 1.34 without it.
	Version string
	// Containerd is how the container runtime is found on the machines.
	Containerd ContainerdState
	// Bare leaves the programs of Kubernetes and the kubelet's unit off the machines: whatever is tested brings them.
	Bare bool
	// Routed makes the routers forward between the LANs as if there was no distance and no mesh. Otherwise each
	// machine reaches its own LAN alone until something like [World.StartMesh] makes a mesh.
	Routed bool
	// Meshd is a meshd program that the routers get as /usr/local/bin/meshd; empty means none.
	Meshd string
	// OpenVPN is the router, gw10 or gw20, that site 30 is attached to by OpenVPN: gw30 runs that and no meshd. Empty means that
	// all three run meshd.
	OpenVPN string
	// Pair gives site 20 a stateful NAT router without meshd, and beside the router two gateways with keepalived. Site 30 is
	// left out.
	Pair bool
	// Services gives each LAN a resolver, and site 10 a registry. The nodes have no images, and pull from the registry as
	// their mirror.
	Services bool
	// Outside puts the operator into a fourth site, which has no other machine, and adds a [Stranger] to each other
	// site. It needs [Options.Routed].
	Outside bool
	// VM reserves the address of a machine in QEMU, which [World.StartVM] boots.
	VM bool
	// Logf reports steps that take long; nil discards the messages.
	Logf func(format string, args ...any)
}

// ContainerdState is how containerd is found on the machines that are to be nodes.
type ContainerdState int

const (
	// ContainerdAbsent selects fresh hosts, which download packages and images. It implies [Options.Services]. In the other
	// states, the hosts are Debian 12 with a running containerd, the programs of Kubernetes and the images.
	ContainerdAbsent ContainerdState = iota
	// ContainerdConfigured is set up for kubelets: systemd's cgroups, the pause image of the release, plug-ins in /opt/cni/bin.
	ContainerdConfigured
	// ContainerdStock has the configuration that the distribution's package installs.
	ContainerdStock
)

// String is "absent", "configured" or "stock".
func (s ContainerdState) String() string {
	return [...]string{"absent", "configured", "stock"}[s]
}

// loadBalancer is the machine of the reference deployment that is not to be a node: it has HAProxy and no container runtime.
const loadBalancer = "lb"

// Start prepares what is missing of the assets, which takes some twenty minutes the first time on a small machine, builds
// the world and returns when systemd is up on all machines. ctx bounds Start alone. The error says what the machine lacks,
// which other laboratory runs on it, or what did not work; nothing but the cache is left then.
func Start(ctx context.Context, o Options) (*World, error) {
	if o.Logf == nil {
		o.Logf = func(string, ...any) {}
	}
	if o.Containerd == ContainerdAbsent {
		o.Services = true
	}
	if o.Hosts == nil {
		o.Hosts = netlab.ReferenceHosts()
	}
	for _, name := range o.Hosts {
		if !slices.Contains(netlab.ReferenceHosts(), name) {
			return nil, fmt.Errorf("start laboratory: no host %q in the reference deployment", name)
		}
	}
	w := &World{lab: kubeLab, options: o, hosts: make(map[string]*Host), routers: make(map[string]*Host), services: make(map[string]*Host)}
	if err := w.start(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("start laboratory: %w", err), w.Close())
	}
	return w, nil
}

func (w *World) start(ctx context.Context) error {
	r, err := findRelease(w.options.Version)
	if err != nil {
		return err
	}
	c, err := w.claim()
	if err != nil {
		return err
	}
	if w.assets, err = prepare(ctx, c, r); err != nil {
		return err
	}
	var layer string
	if w.options.Containerd == ContainerdAbsent {
		w.upstream, err = newUpstream(ctx, w.assets)
	} else if err = w.assets.fillStore(ctx); err == nil {
		layer, err = c.layer(w.assets, w.options.Bare, w.options.Containerd)
	}
	if err != nil {
		return err
	}
	return w.build(ctx, layer)
}

// claim takes the lock of the laboratory's cache, and removes what a run left that was killed: its processes died with it.
func (w *World) claim() (cache, error) {
	dir, err := cacheFolder()
	if err != nil {
		return cache{}, err
	}
	c := cache{dir: filepath.Join(filepath.Dir(dir), string(w.lab)), logf: w.options.Logf}
	if err := check(c, len(w.options.Hosts)); err != nil {
		return c, err
	}
	if w.lock, err = takeLock(c.dir); err != nil {
		return c, err
	}
	return c, errors.Join(w.lab.removeCgroups(allMachines), os.RemoveAll(w.runFolder(c)), c.prune(time.Now()))
}

// runFolder is where the machines of the running laboratory write, on the same file system as what they share.
func (w *World) runFolder(c cache) string { return filepath.Join(c.dir, "run") }

// bootTimeout bounds the boot of a machine, which is 3 s for all eight on two CPUs.
const bootTimeout = 2 * time.Minute

// build boots the machines. layer has what is preinstalled on the nodes, unless the hosts are fresh.
func (w *World) build(ctx context.Context, layer string) error {
	topology := w.topology()
	var err error
	if w.net, err = netlab.Start(ctx, topology); err != nil {
		return err
	}
	keys, err := newKeys(topology)
	if err != nil {
		return err
	}
	if w.operator, err = newOperator(ctx, w.net.Host(operatorName), keys); err != nil {
		return err
	}
	for _, spec := range topology.Hosts {
		switch {
		case spec.Name == operatorName, spec.Name == VMName, strings.HasPrefix(spec.Name, strangerPrefix):
		case slices.Contains(topology.Routers(), spec.Name), slices.Contains(PairGateways, spec.Name):
			w.routers[spec.Name] = w.newRouter(spec.Name)
		case strings.HasPrefix(spec.Name, servicesPrefix):
			w.services[spec.Name] = w.newRouter(spec.Name)
		default:
			w.hosts[spec.Name] = w.newHost(spec.Name, layer)
		}
	}
	if err := bootAll(ctx, slices.Concat(w.Hosts(), w.Routers(), w.inOrder(w.services)), keys); err != nil || !w.options.Services {
		return err
	}
	return w.startServices(ctx)
}

func bootAll(ctx context.Context, all []*Host, keys *keys) error {
	ctx, cancel := context.WithTimeout(ctx, bootTimeout)
	defer cancel()
	return each(all, func(h *Host) error {
		if err := h.install(keys); err != nil {
			return fmt.Errorf("host %s: %w", h.Name(), err)
		}
		return h.boot(ctx)
	})
}

// each runs a step on all hosts at once.
func each(all []*Host, step func(*Host) error) error {
	errs := make([]error, len(all))
	var wg sync.WaitGroup
	for i, h := range all {
		wg.Go(func() { errs[i] = step(h) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

const operatorName = "operator"

// Stranger is a host of [World.Net] in the LAN of site 10 that belongs to no cluster and no mesh.
const Stranger = strangerPrefix + "10"

const strangerPrefix = "stranger"

// StrangerBeside returns the host like [Stranger] that shares the LAN of h. It needs [Options.Outside].
func (w *World) StrangerBeside(h *Host) *netlab.Host {
	site := h.Addr().As4()[2]
	return w.net.Host(fmt.Sprint(strangerPrefix, site))
}

// topology is the reference deployment with the machines that the options name, and the operator.
func (w *World) topology() netlab.Topology {
	t := netlab.Reference()
	leaves := t.Leaves()
	t.Hosts = slices.DeleteFunc(t.Hosts, func(h netlab.HostSpec) bool {
		return slices.Contains(leaves, h.Name) && !slices.Contains(w.options.Hosts, h.Name)
	})
	sites := []byte{10, 20, 30}
	operatorSite := sites[0]
	if w.options.Outside {
		for _, site := range sites {
			t.Hosts = append(t.Hosts, lanHost(fmt.Sprint(strangerPrefix, site), site, 66))
		}
		operatorSite = 40
		sites = append(sites, operatorSite)
		t.AddSite(netlab.Site{Number: int(operatorSite)})
	}
	if w.options.Routed {
		routeDirectly(&t)
	}
	if w.options.Services {
		addServices(&t, sites)
	}
	if w.options.VM {
		t.Hosts = append(t.Hosts, lanHost(VMName, 10, 110))
	}
	if w.options.Pair {
		addPair(&t)
	}
	t.Hosts = append(t.Hosts, lanHost(operatorName, operatorSite, 250))
	return t
}

// lanAddr is an address in the LAN of a site.
func lanAddr(site, number byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 168, site, number}) }

// lanHost declares a host in the LAN of a site.
func lanHost(name string, site, number byte) netlab.HostSpec {
	return netlab.HostSpec{
		Name:       name,
		Interfaces: []netlab.Iface{{Net: fmt.Sprint("lan", site), Name: "eth0", Addrs: []netip.Prefix{netip.PrefixFrom(lanAddr(site, number), 24)}}},
		Gateways:   []netip.Addr{lanAddr(site, 1)},
	}
}

// routeDirectly makes the routers forward, each with routes to the LANs of the others.
func routeDirectly(t *netlab.Topology) {
	for _, name := range t.Routers() {
		router := t.Host(name)
		router.Forward = true
		for _, other := range t.Routers() {
			if other == name {
				continue
			}
			wan, lan := t.Host(other).Interfaces[0], t.Host(other).Interfaces[1]
			router.Routes = append(router.Routes, netlab.Route{Dst: lan.Addrs[0].Masked(), Via: wan.Addrs[0].Addr()})
		}
	}
}

func (w *World) newHost(name, layer string) *Host {
	h := w.newBox(name)
	switch {
	case name == loadBalancer:
		h.box.spec.Lower = []string{h.root}
	case w.upstream != nil:
		h.root = w.upstream.root
		h.box.spec.Lower = []string{h.root}
		h.files = w.upstream.files(h.Addr())
	case w.options.Services:
		h.box.spec.Lower = []string{layer, h.root}
		h.files = serviceFiles(h.Addr())
	default:
		h.box.spec.Lower = []string{layer, h.root}
		h.store = w.assets.store
	}
	h.box.spec.Init = systemdInit
	h.box.spec.Readable = kubeletSettings
	h.systemd = true
	return h
}

// The options after the program's are of the kernel's command line, where systemd looks for them outside of containers.
var systemdInit = []string{"/lib/systemd/systemd", "--system", "--show-status=no", "--log-target=journal", "systemd.unified_cgroup_hierarchy=0"}

// newRouter is a machine that runs nothing but sshd, and whatever is started on it.
func (w *World) newRouter(name string) *Host {
	h := w.newBox(name)
	h.box.spec.Lower = []string{w.assets.root}
	h.box.spec.Init = []string{"/bin/sh", "-c", "mkdir -p /run/sshd && exec /usr/sbin/sshd -D -e"}
	h.meshd = w.options.Meshd
	return h
}

func (w *World) newBox(name string) *Host {
	dir := filepath.Join(w.runFolder(w.assets.cache), name)
	return &Host{lab: w.lab, root: w.assets.root, box: &box{
		net: w.net.Host(name), labinit: filepath.Join(w.assets.own, "labinit"), dir: dir, spec: boxspec.Box{Env: boxEnv},
	}}
}

// kubeletSettings are what kubelets want to read from the machine's settings, and would write otherwise.
var kubeletSettings = map[string]string{
	"vm/overcommit_memory": "1", "vm/panic_on_oom": "0", "kernel/panic": "10", "kernel/panic_on_oops": "1",
	"kernel/keys/root_maxkeys": "1000000", "kernel/keys/root_maxbytes": "25000000",
}

// Assets are what the world was made from.
func (w *World) Assets() *Assets { return w.assets }

// Net is the world of networks that the machines are in, for cutting and slowing links.
func (w *World) Net() *netlab.World { return w.net }

// Operator is where people sit: an ordinary machine with an SSH key and the host keys of all others.
func (w *World) Operator() *Operator { return w.operator }

// Host returns the machine or the router of that name. It panics if the world has none, which is a mistake in the program.
func (w *World) Host(name string) *Host {
	if h, ok := w.hosts[name]; ok {
		return h
	}
	if h, ok := w.routers[name]; ok {
		return h
	}
	panic("kubelab: no host " + name)
}

// Hosts are the machines on the LANs, in the order of the reference deployment.
func (w *World) Hosts() []*Host { return w.inOrder(w.hosts) }

// Routers are the routers in the order of the reference deployment, and then the gateways of [Options.Pair].
func (w *World) Routers() []*Host { return w.inOrder(w.routers) }

func (w *World) inOrder(hosts map[string]*Host) []*Host {
	var list []*Host
	for _, spec := range w.net.Topology().Hosts {
		if h, ok := hosts[spec.Name]; ok {
			list = append(list, h)
		}
	}
	return list
}

// Close ends the world: every process, with them all namespaces and mounts, then the cgroups and what the machines wrote.
// The error says what is left, as [World.Leftovers] does. Further calls return the same.
func (w *World) Close() error {
	w.closeOnce.Do(func() { w.closeErr = w.close() })
	return w.closeErr
}

func (w *World) close() error {
	if w.lock == nil {
		return nil // nothing was done yet
	}
	var errs []error
	if w.upstream != nil {
		errs = append(errs, w.upstream.close())
	}
	if w.net != nil {
		errs = append(errs, thawDuring(w.lab.freezer(allMachines), w.net.Close))
	}
	errs = append(errs, w.lab.removeCgroups(allMachines))
	if w.assets != nil {
		errs = append(errs, os.RemoveAll(w.runFolder(w.assets.cache)))
		if left := w.Leftovers(); len(left) > 0 {
			errs = append(errs, fmt.Errorf("close laboratory: left over: %s", strings.Join(left, "; ")))
		}
	}
	return errors.Join(append(errs, w.lock.release())...)
}
