package preflight

import (
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/etcdtune"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
)

// These are the resources that a host needs. The limits for control planes are those that kubeadm checks. The limit for
// workers is what kubelet, containerd and the system need before the first pod.
const (
	minControlPlaneMemory = 1700 << 20
	minWorkerMemory       = 700 << 20
	minControlPlaneCPUs   = 2
	minDisk               = 5 << 30   // images of a control plane take 1.5 GiB, and kubelet evicts at 15 % free
	minEtcdDisk           = 2 << 30   // --quota-backend-bytes of etcd
	minEtcdDiskLater      = 256 << 20 // for a member that has its data already; etcd keeps 64 MB segments of its log
	minKubeletDisk        = 1 << 30   // emptyDirs
)

// SuitsControlPlane reports whether a host has the CPUs and the memory for a control plane.
func SuitsControlPlane(f *facts.Facts) bool {
	return f.CPUs >= minControlPlaneCPUs && f.Memory >= minControlPlaneMemory
}

// hostChecker checks one host.
type hostChecker struct {
	*checker
	host  *inventory.Host
	facts *facts.Facts // never nil
	agent *AgentReport // nil if no agent has run on the host
	name  string
}

// checkHost runs the checks of one host that apply to its roles.
func (ck *checker) checkHost(h *inventory.Host) {
	r := ck.reports[h.Name]
	if r.FactsError != "" {
		ck.add(check.FactsUnreadable, SeverityWarning, []string{h.Name},
			fmt.Sprintf("%s reports facts that cannot be parsed: %s", h.Name, r.FactsError),
			"install iproute2, nftables and coreutils on "+h.Name+", then check again")
	}
	if r.Facts == nil {
		return
	}
	k := &hostChecker{checker: ck, host: h, facts: r.Facts, agent: r.Agent, name: h.Name}
	hasNodeIP := k.checkAddress()
	if hasNodeIP && r.AgentError != "" { // the agent cannot start without the nodeIP, and checkAddress has reported that cause
		fix := "/var/lib/kubeinit/bin/kubeinit-* agent probe < /dev/null; echo $?   # then: kubeinit check"
		if r.NoAgent {
			fix = "df -h /var/lib/kubeinit; findmnt -T /var/lib/kubeinit   # kubeinit uploads its 17 MB probe binary there"
		}
		// If the agent could not be uploaded, the error may bring its own fix, after the separator FixFollows.
		if cause, localFix, known := strings.Cut(r.AgentError, FixFollows); known && r.NoAgent {
			ck.add(check.AgentFailed, SeverityError, []string{h.Name}, h.Name+" "+cause, localFix) // to be typed on the workstation
		} else {
			k.addf(check.AgentFailed, SeverityError, fix, "could not run the probes: %s", r.AgentError)
		}
	}
	k.checkForwarding()
	if !h.IsNode() && !h.Is(inventory.LoadBalancer) {
		return
	}
	k.checkSystem()
	k.checkPorts()
	if h.IsNode() {
		k.checkKernel()
		k.checkResources()
		k.checkPrograms()
		k.checkContainerd()
		k.checkNameservers()
		k.checkLeftovers()
	}
}

// addf adds a finding of the host, or merges it with the same finding of other hosts. fix is a command to run on the host.
// The text is a sentence without its subject, which is the host's name.
func (k *hostChecker) addf(id check.Check, s Severity, fix, format string, args ...any) {
	k.addOrMerge(findingKey{id, s, fmt.Sprintf(format, args...), fix}, k.name)
}

// checkAddress reports missing and duplicate node addresses, and a missing default route. It returns whether an interface
// of the host has the nodeIP.
func (k *hostChecker) checkAddress() (found bool) {
	if k.agent != nil && len(k.agent.Duplicates) > 0 {
		k.addf(check.AddressDuplicate, SeverityError,
			"ip neigh show "+k.host.NodeIP.String()+"   # then find the machine with "+k.agent.Duplicates[0]+" and give it another address",
			"shares its address %s with another machine on its LAN, %s", k.host.NodeIP, list(k.agent.Duplicates))
	}
	for _, a := range k.facts.Addresses {
		if a.Prefix.Addr().WithZone("") != k.host.NodeIP {
			continue
		}
		found = true
		if a.Refused { // duplicate address detection has failed
			k.addf(check.AddressDuplicate, SeverityError, "ip address show dev "+a.Interface,
				"shares its address %s with another machine: the kernel refused it on %s", k.host.NodeIP, a.Interface)
		}
	}
	if !found && !k.isOutside(k.name) { // a host that has yet to join the mesh gets its nodeIP from meshd
		k.addf(check.AddressMissing, SeverityError, "ip -brief address   # then correct nodeIP in the inventory, or the host",
			"has no interface with its nodeIP %s", k.host.NodeIP)
	}
	second := k.host.SecondIP // the nodeIP of the other address family, in a dual-stack cluster
	hasSecond := slices.ContainsFunc(k.facts.Addresses, func(a facts.Address) bool { return a.Prefix.Addr().WithZone("") == second })
	if second.IsValid() && !hasSecond {
		k.addf(check.AddressMissing, SeverityError, "ip -brief address   # then correct nodeIP in the inventory, or the host",
			"has no interface with its nodeIP %s", second)
	}
	if k.host.IsNode() && !k.hasDefaultRoute() {
		family := "-4"
		if k.host.NodeIP.Is6() {
			family = "-6"
		}
		k.addf(check.RouteDefaultMissing, SeverityError, "ip "+family+" route add default via ROUTER   # and in the network configuration",
			"has no default route: kubelet and the API server use it to choose their addresses, and Service traffic needs it")
	}
	return found
}

func (k *hostChecker) hasDefaultRoute() bool {
	return slices.ContainsFunc(k.facts.Routes, func(r facts.Route) bool {
		return r.Prefix.Bits() == 0 && r.Prefix.Addr().Is4() == k.host.NodeIP.Is4()
	})
}

// checkSystem checks systemd, time synchronisation, SELinux, /etc/hosts and the clock.
func (k *hostChecker) checkSystem() {
	if k.facts.PID1 != "systemd" {
		k.addf(check.SystemdMissing, SeverityError, "ps -p 1   # boot the host with systemd: kubeinit installs units",
			"runs %s as PID 1 instead of systemd", orUnknown(k.facts.PID1))
	}
	timeServices := []string{"systemd-timesyncd", "chrony", "chronyd", "ntp", "ntpd", "ntpsec", "openntpd"}
	if !slices.ContainsFunc(timeServices, func(u string) bool { return k.facts.Units[u].Active == "active" }) {
		k.addf(check.TimeSyncMissing, SeverityNote, k.facts.InstallCommand("systemd-timesyncd")+" && timedatectl set-ntp true",
			"has no time synchronisation service")
	}
	if k.facts.SELinuxEnforcing { // kubernetes.io/docs/setup/production-environment/tools/kubeadm/install-kubeadm
		k.addf(check.SELinuxEnforcing, SeverityError, "setenforce 0 && sed -i 's/^SELINUX=enforcing$/SELINUX=permissive/' /etc/selinux/config",
			"enforces SELinux, but kubeadm and the API proxy need the permissive mode")
	}
	if k.facts.HostsRewritten {
		k.addf(check.HostsRewritten, SeverityNote, "kubeinit apply   # from the workstation; it adds the name to cloud-init's template",
			"loses the API's name at each boot: cloud-init rewrites /etc/hosts")
	}
	if k.agent != nil && k.agent.ClockError != "" {
		k.addf(check.ClockUnknown, SeverityWarning, "date +%s.%N", "does not report its time: %s", k.agent.ClockError)
	}
}

// orUnknown returns s, or a placeholder if s is empty.
func orUnknown(s string) string {
	if s == "" {
		return "an unknown program"
	}
	return s
}

// checkPorts reports other processes that listen on ports that the cluster needs. A listener is acceptable only if kubeinit
// may have started the service already, and the process has the expected name or an unknown name. Each port is reported once.
func (k *hostChecker) checkPorts() {
	var reported []uint16
	for _, s := range firewall.Services() {
		if !s.Serves(k.inv, k.host) {
			continue
		}
		// started says that kubeinit may have started the service itself. The API endpoint, which is kubeinit's proxy or haproxy,
		// is the only service that starts before kubeadm has run.
		isEndpoint := s.MayHold("kubeinit") || s.MayHold("haproxy")
		started := k.facts.Member || (k.facts.Ours && isEndpoint)
		for _, l := range k.facts.Listening {
			own := started && (l.Process == "" || s.MayHold(l.Process))
			if l.Port != s.Port || own || slices.Contains(reported, s.Port) {
				continue
			}
			reported = append(reported, s.Port)
			k.addf(check.PortInUse, SeverityError, fmt.Sprintf("ss -Htlnp sport = :%d   # then stop that service", s.Port),
				"has port %d, which the %s needs, in use by %s", s.Port, s.Name, orUnknown(l.Process))
		}
		// The agent may have found a port in use for which the facts list no listener.
		if k.agent != nil && slices.Contains(k.agent.Busy, s.Port) && !started && !slices.Contains(reported, s.Port) {
			reported = append(reported, s.Port)
			k.addf(check.PortInUse, SeverityError, fmt.Sprintf("ss -Htlnp sport = :%d   # then stop that service", s.Port),
				"has port %d, which the %s needs, in use by an unknown process", s.Port, s.Name)
		}
	}
}

// addDiskFull reports too little free space. need includes the space for the installation, so a node that has joined gets only
// a warning while a quarter of that space is left.
func (k *hostChecker) addDiskFull(free, need int64, fix, text string) {
	if k.facts.Member && free >= need/4 {
		k.addf(check.DiskFull, SeverityWarning, fix, "%s for an installation", text)
		return
	}
	k.addf(check.DiskFull, SeverityError, fix+"   # free some space, or pass --ignore disk-full to apply", "%s", text)
}

// checkResources checks the CPUs, the memory, the free disk space and, on a control plane, the fsync latency.
func (k *hostChecker) checkResources() {
	memory := int64(minWorkerMemory)
	if k.host.IsControlPlane() {
		memory = minControlPlaneMemory
		if k.facts.CPUs < minControlPlaneCPUs {
			k.addf(check.CPUFew, SeverityError, "nproc   # give it another CPU, or another role",
				"has %d CPU, and a control plane needs %d", k.facts.CPUs, minControlPlaneCPUs)
		}
	}
	if k.facts.Memory < memory {
		k.addf(check.MemorySmall, SeverityError, "free -m   # give it more memory, or another role",
			"has %d MiB of memory, and its roles need %d", k.facts.Memory>>20, memory>>20)
	}
	if k.facts.DiskFree < minDisk {
		k.addDiskFull(k.facts.DiskFree, minDisk, "df -h /var/lib && du -xsh /var/lib/*",
			fmt.Sprintf("has %.1f GiB free in /var/lib, and %d are needed", float64(k.facts.DiskFree)/(1<<30), minDisk>>30))
	}
	for _, f := range k.facts.Filesystems {
		if need := k.spaceNeeded(f.Path); f.Free < need {
			k.addDiskFull(f.Free, need, fmt.Sprintf("df -h %s && du -xsh %s", f.Path, f.Path),
				fmt.Sprintf("has %.1f GiB free in %s, a file system of its own, and %.1f are needed", float64(f.Free)/(1<<30), f.Path, float64(need)/(1<<30)))
		}
	}
	if k.host.IsControlPlane() && k.agent != nil && k.agent.Fsync > etcdtune.MaxFsync {
		k.addf(check.FsyncSlow, SeverityWarning,
			"fio --rw=write --ioengine=sync --fdatasync=1 --directory=/var/lib --size=22m --bs=2300 --name=etcd   # and put /var/lib/etcd on "+
				"a faster disk",
			"has an fsync latency of %s (99th percentile), but etcd needs at most %s", round(k.agent.Fsync), etcdtune.MaxFsync)
	}
}

// spaceNeeded returns the bytes that must be free in a directory that is a separate file system; 0 means no requirement.
func (k *hostChecker) spaceNeeded(path string) int64 {
	switch {
	case path == "/var/lib/containerd":
		return minDisk
	case path == "/var/lib/kubelet":
		return minKubeletDisk
	case path == "/var/lib/etcd" && k.host.IsControlPlane() && k.facts.Ours:
		return minEtcdDiskLater
	case path == "/var/lib/etcd" && k.host.IsControlPlane():
		return minEtcdDisk
	}
	return 0
}

// checkContainerd checks that containerd runs, and how it is configured. kubeinit normally configures and starts containerd.
// In the mode "existing", kubeinit leaves containerd unchanged, so the host's own configuration must fit.
func (k *hostChecker) checkContainerd() {
	existing := k.inv.ContainerdMode(k.host) == inventory.ContainerdExisting
	if existing {
		k.checkContainerdConfig()
	}
	if existing && k.facts.Cgroupfs {
		k.addf(check.ContainerdCgroupfs, SeverityWarning,
			"set SystemdCgroup = true in the runc options of /etc/containerd/config.toml, then: systemctl restart containerd",
			"runs containerd without SystemdCgroup = true: with two cgroup managers, pods restart at random")
	}
	s := k.inv.Site(k.host.Site)
	siteLacksProxy := s != nil && s.HTTPProxy == ""
	pullsImages := k.inv.Cluster.Source != inventory.SourceBundle
	if k.facts.ProxyUnused && siteLacksProxy && pullsImages {
		k.addf(check.ProxyUnused, SeverityWarning,
			"grep -i https_proxy /etc/environment   # then set this URL as httpProxy: of site "+s.Name+" in the inventory",
			"has an HTTPS proxy for logins, but containerd would pull images without it")
	}
	u, known := k.facts.Units["containerd"]
	if _, installed := k.facts.Versions["containerd"]; !installed || !known || u.Active == "active" {
		return
	}
	severity, text := SeverityWarning, "does not run containerd, it is %s; apply starts it"
	switch {
	case strings.HasPrefix(u.Enabled, "masked"):
		severity, text = SeverityError, "cannot run containerd: its unit is masked, and %s"
	case existing:
		severity, text = SeverityError, "does not run containerd, it is %s, and containerd: {mode: existing} leaves it unchanged"
	}
	k.addf(check.ContainerdDown, severity, "systemctl unmask containerd; systemctl enable --now containerd; journalctl -u containerd -n 20",
		text, orUnknown(u.Active))
}

// checkContainerdConfig checks the configuration that containerd will load at its next start. It applies only to the mode
// "existing", in which kubeinit does not write that configuration.
func (k *hostChecker) checkContainerdConfig() {
	c := k.facts.Containerd
	add := func(edit, format string, args ...any) {
		k.addf(check.ContainerdConfig, SeverityError,
			edit+" in "+containerd.File+", then: systemctl restart containerd   # or set containerd: managed in the inventory", format, args...)
	}
	if c.Error != "" {
		add("correct the error", "has a containerd configuration that does not load: %s", c.Error)
	}
	if c.CRIDisabled {
		add("remove cri from disabled_plugins", "has a containerd configuration that disables the plug-in cri, which the kubelet needs")
	}
	if k.inv.Cluster.CNI.Mode != inventory.CNIRoutes { // the directories matter only to kubeinit's own pod network
		return
	}
	// Another directory is acceptable if it has the pod network's plug-ins. A test bed, which is a cluster that tenants share,
	// needs containerd.CNIPlugins in any case, because kubeinit installs the plug-in that isolates the tenants there.
	usesOtherDirs := len(c.PluginDirs) > 0 && !slices.Contains(c.PluginDirs, containerd.CNIPlugins)
	if usesOtherDirs && (!c.HasPlugins || k.inv.Cluster.Testbed) {
		add("set bin_dir (bin_dirs from 2.1 on) to "+containerd.CNIPlugins, "has a containerd that looks for CNI plug-ins in %s, which lacks those of the pod network", list(c.PluginDirs))
	}
	if c.ConfigDir != "" && path.Clean(c.ConfigDir) != containerd.CNIConfigs {
		add("set conf_dir to "+containerd.CNIConfigs, "has a containerd that reads the CNI configuration from %s", c.ConfigDir)
	}
}

// checkNameservers checks the resolv.conf that the kubelet passes to pods.
func (k *hostChecker) checkNameservers() {
	file, servers := k.facts.ResolvConf(), k.facts.Nameservers
	if file != "/etc/resolv.conf" { // with systemd-resolved, pods use the name servers behind that resolver
		servers = k.facts.Upstreams
	}
	switch {
	case len(servers) == 0 && file != "/etc/resolv.conf":
		k.addf(check.ResolvEmpty, SeverityError, "resolvectl dns INTERFACE ADDRESS   # and in the network configuration",
			"has no name server in %s, and CoreDNS does not start without one", file)
	case len(servers) == 0:
		k.addf(check.ResolvEmpty, SeverityError, "echo nameserver ADDRESS >> /etc/resolv.conf",
			"has no name server in /etc/resolv.conf, and CoreDNS does not start without one")
	case allLoopback(servers):
		k.addf(check.ResolvLoopback, SeverityError, "resolvectl status   # or write a name server that pods reach into "+file,
			"has only %s in %s, so CoreDNS would forward queries to itself", list(servers), file)
	}
}

// allLoopback reports whether every server that is a valid address is a loopback address.
func allLoopback(servers []string) bool {
	return !slices.ContainsFunc(servers, func(s string) bool {
		a, err := netip.ParseAddr(s)
		return err == nil && !a.IsLoopback()
	})
}

// checkLeftovers reports the files of a cluster on a host where kubeinit has not run kubeadm.
func (k *hostChecker) checkLeftovers() {
	if len(k.facts.Leftovers) == 0 || k.facts.Member {
		return
	}
	reset := "kubeadm reset -f"
	if !slices.ContainsFunc(k.facts.Leftovers, func(file string) bool { return strings.HasPrefix(file, "/var/lib/etcd/") }) {
		reset += " --skip-phases=remove-etcd-member" // that phase empties /var/lib/etcd
	}
	k.addf(check.Leftovers, SeverityError,
		reset+" && rm -rf --one-file-system "+host.Quote(k.facts.Leftovers...)+"   # only if that cluster is no longer needed",
		"has files of another cluster: %s", list(k.facts.Leftovers))
}
