package preflight

import (
	"cmp"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/etcdtune"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
)

// What a host needs. Control planes: what kubeadm checks itself. Workers: what
// kubelet, containerd and the system need before the first pod.
const (
	minControlPlaneMemory = 1700 << 20
	minWorkerMemory       = 700 << 20
	minControlPlaneCPUs   = 2
	minDisk               = 5 << 30   // images of a control plane take 1.5 GiB, and kubelet evicts at 15 % free
	minEtcdDisk           = 2 << 30   // --quota-backend-bytes of etcd
	minEtcdDiskLater      = 256 << 20 // of a member that has its data; etcd keeps 64 MB segments of its log
	minKubeletDisk        = 1 << 30   // emptyDirs
)

// SuitsControlPlane reports whether a host has the CPUs and the memory for a control plane.
func SuitsControlPlane(f *facts.Facts) bool {
	return f.CPUs >= minControlPlaneCPUs && f.Memory >= minControlPlaneMemory
}

// hostChecker checks one host.
type hostChecker struct {
	*checker
	h    *inventory.Host
	f    *facts.Facts
	a    *AgentReport
	name string
}

func (ck *checker) host(h *inventory.Host) {
	r := ck.reports[h.Name]
	if r.FactsError != "" {
		ck.add("facts-unreadable", SeverityWarning, []string{h.Name}, fmt.Sprintf("%s reports facts that cannot be parsed: %s", h.Name, r.FactsError),
			"install iproute2, nftables and coreutils on "+h.Name+", then check again")
	}
	if r.Facts == nil {
		return
	}
	k := &hostChecker{checker: ck, h: h, f: r.Facts, a: r.Agent, name: h.Name}
	if k.address() && r.AgentError != "" { // without its address, the agent cannot come up
		fix := "/var/lib/kubeinit/bin/kubeinit-* agent probe < /dev/null; echo $?   # then: kubeinit check"
		if r.NoAgent {
			fix = "df -h /var/lib/kubeinit; findmnt -T /var/lib/kubeinit   # kubeinit uploads its 17 MB probe binary there"
		}
		if cause, localFix, known := strings.Cut(r.AgentError, FixFollows); known && r.NoAgent {
			ck.add("agent-failed", SeverityError, []string{h.Name}, h.Name+" "+cause, localFix) // to be typed on the workstation
		} else {
			k.addf("agent-failed", SeverityError, fix, "could not run the probes: %s", r.AgentError)
		}
	}
	k.forwarding()
	if !h.IsNode() && !h.Is(inventory.LoadBalancer) {
		return
	}
	k.system()
	k.ports()
	if h.IsNode() {
		k.kernel()
		k.resources()
		k.packages()
		k.runtime()
		k.nameservers()
		k.leftovers()
	}
}

func sshTarget(h *inventory.Host) string {
	target := address(h)
	if h.SSH.User != "" {
		target = h.SSH.User + "@" + target
	}
	if h.SSH.Port != 0 && h.SSH.Port != 22 {
		target = fmt.Sprintf("-p %d %s", h.SSH.Port, target)
	}
	return target
}

// addf adds a finding of the host. The fix is a command to run on that host.
func (k *hostChecker) addf(id string, s Severity, fix, format string, args ...any) {
	k.addOrMerge(findingKey{id, s, fmt.Sprintf(format, args...), fix}, k.name)
}

// address says whether the host has its address.
func (k *hostChecker) address() (found bool) {
	if k.a != nil && len(k.a.Duplicates) > 0 {
		k.addf("address-duplicate", SeverityError, "ip neigh show "+k.h.NodeIP.String()+"   # then find the machine with "+k.a.Duplicates[0]+" and give it another address",
			"shares its address %s with another machine on its LAN, %s", k.h.NodeIP, list(k.a.Duplicates))
	}
	for _, a := range k.f.Addresses {
		if a.Prefix.Addr().WithZone("") != k.h.NodeIP {
			continue
		}
		found = true
		if a.Refused {
			k.addf("address-duplicate", SeverityError, "ip address show dev "+a.Interface,
				"shares its address %s with another machine: the kernel refused it on %s", k.h.NodeIP, a.Interface)
		}
	}
	if !found && !k.outside(k.name) {
		k.addf("address-missing", SeverityError, "ip -brief address   # then correct nodeIP in the inventory, or the host",
			"has no interface with its nodeIP %s", k.h.NodeIP)
	}
	if second := k.h.SecondIP; second.IsValid() && !slices.ContainsFunc(k.f.Addresses, func(a facts.Address) bool { return a.Prefix.Addr().WithZone("") == second }) {
		k.addf("address-missing", SeverityError, "ip -brief address   # then correct nodeIP in the inventory, or the host",
			"has no interface with its nodeIP %s", second)
	}
	if k.h.IsNode() && !k.hasDefaultRoute() {
		family := "-4"
		if k.h.NodeIP.Is6() {
			family = "-6"
		}
		k.addf("route-default-missing", SeverityError, "ip "+family+" route add default via ROUTER   # and in the network configuration",
			"has no default route: kubelet and the API server use it to choose their addresses, and Service traffic needs it")
	}
	return found
}

func (k *hostChecker) hasDefaultRoute() bool {
	return slices.ContainsFunc(k.f.Routes, func(r facts.Route) bool {
		return r.Prefix.Bits() == 0 && r.Prefix.Addr().Is4() == k.h.NodeIP.Is4()
	})
}

// forwarding finds firewall chains that drop packets of pods and of other sites.
func (k *hostChecker) forwarding() {
	for _, c := range k.f.ForwardDrops {
		var rules []firewall.Rule
		for _, prefix := range k.forwarded() {
			if !c.Filters(prefix.Addr()) {
				continue
			}
			if !k.accepts(c, prefix, true) {
				rules = append(rules, firewall.Rule{Forward: true, From: []netip.Prefix{prefix}})
			}
			if !k.accepts(c, prefix, false) {
				rules = append(rules, firewall.Rule{Forward: true, To: []netip.Prefix{prefix}})
			}
		}
		if len(rules) > 0 {
			k.addf("firewall-forward-drop", SeverityError, firewall.AcceptIn(k.f, c, rules),
				"drops forwarded packets: chain %s of table %s %s drops or rejects by default", cmp.Or(c.Chain, "?"), c.Family, cmp.Or(c.Table, "?"))
		}
	}
}

// firewalls names ufw or firewalld on the hosts where other findings show blocked traffic.
func (ck *checker) firewalls() {
	blocked := map[string]bool{}
	for _, f := range ck.findings {
		if slices.Contains([]string{"firewall-forward-drop", "path-missing", "port-filtered", "port-refused", "port-unreachable", "probe-filtered", "mesh-port-closed"}, f.ID) {
			for _, name := range f.Hosts {
				blocked[name] = true
			}
		}
	}
	for _, program := range []string{"firewalld", "ufw"} {
		var hosts []string
		for _, h := range ck.inv.Hosts {
			if f := ck.reports[h.Name].Facts; blocked[h.Name] && f != nil && slices.Contains(f.Firewalls, program) {
				hosts = append(hosts, h.Name)
			}
		}
		if len(hosts) > 0 {
			ck.add("firewall-active", SeverityWarning, hosts, fmt.Sprintf("%s is active on %s, where traffic of the cluster is blocked", program, list(hosts)),
				"kubeinit check -f FILE --firewall "+program+"   # prints all commands for each host; run them there")
		}
	}
}

// forwarded are the ranges that the host has to forward.
func (k *hostChecker) forwarded() []netip.Prefix {
	ranges := firewall.PodRanges(k.inv)
	if s := k.inv.Site(k.h.Site); s != nil && k.h.Is(inventory.Gateway) {
		ranges = append(ranges, s.Prefixes...)
	}
	return ranges
}

// accepts says whether a chain has a rule for a range. A rule can be in two, and what a
// range is in can be split: that is not looked for.
func (k *hostChecker) accepts(c facts.Chain, prefix netip.Prefix, source bool) bool {
	return slices.ContainsFunc(k.f.ForwardAccepts, func(a facts.ForwardAccept) bool {
		return a.Chain == c && a.Source == source && a.Prefix.Bits() <= prefix.Bits() && a.Prefix.Contains(prefix.Addr())
	})
}

func (k *hostChecker) system() {
	if k.f.PID1 != "systemd" {
		k.addf("systemd-missing", SeverityError, "ps -p 1   # boot the host with systemd: kubeinit installs units",
			"runs %s as PID 1 instead of systemd", quoteEmpty(k.f.PID1))
	}
	if !slices.ContainsFunc([]string{"systemd-timesyncd", "chrony", "chronyd", "ntp", "ntpd", "ntpsec", "openntpd"}, func(u string) bool {
		return k.f.Units[u].Active == "active"
	}) {
		k.addf("time-sync-missing", SeverityNote, k.f.InstallCommand("systemd-timesyncd")+" && timedatectl set-ntp true",
			"has no time synchronisation service")
	}
	if k.f.SELinuxEnforcing { // kubernetes.io/docs/setup/production-environment/tools/kubeadm/install-kubeadm
		k.addf("selinux-enforcing", SeverityError, "setenforce 0 && sed -i 's/^SELINUX=enforcing$/SELINUX=permissive/' /etc/selinux/config",
			"enforces SELinux, but kubeadm and the API proxy need the permissive mode")
	}
	if k.f.HostsRewritten {
		k.addf("hosts-rewritten", SeverityNote, "kubeinit apply   # from the workstation; it adds the name to cloud-init's template",
			"loses the API's name at each boot: cloud-init rewrites /etc/hosts")
	}
	if k.a != nil && k.a.ClockError != "" {
		k.addf("clock-unknown", SeverityWarning, "date +%s.%N", "does not report its time: %s", k.a.ClockError)
	}
}

func quoteEmpty(s string) string {
	if s == "" {
		return "an unknown program"
	}
	return s
}

// ports finds other processes that listen on ports that the cluster needs.
func (k *hostChecker) ports() {
	var reported []uint16
	for _, s := range firewall.Services() {
		if !s.Serves(k.inv, k.h) {
			continue
		}
		// Only the API endpoint starts before kubeadm does.
		started := k.f.Member || k.f.Ours && (s.MayHold("kubeinit") || s.MayHold("haproxy"))
		for _, l := range k.f.Listening {
			own := started && (l.Process == "" || s.MayHold(l.Process))
			if l.Port != s.Port || own || slices.Contains(reported, s.Port) {
				continue
			}
			reported = append(reported, s.Port)
			k.addf("port-in-use", SeverityError, fmt.Sprintf("ss -Htlnp sport = :%d   # then stop that service", s.Port),
				"has port %d, which the %s needs, in use by %s", s.Port, s.Name, quoteEmpty(l.Process))
		}
		if k.a != nil && slices.Contains(k.a.Busy, s.Port) && !started && !slices.Contains(reported, s.Port) {
			reported = append(reported, s.Port)
			k.addf("port-in-use", SeverityError, fmt.Sprintf("ss -Htlnp sport = :%d   # then stop that service", s.Port),
				"has port %d, which the %s needs, in use by an unknown process", s.Port, s.Name)
		}
	}
}

// diskFull reports too little free space. need includes the installation, so a node that has joined gets only a warning while a
// quarter of that space is left.
func (k *hostChecker) diskFull(free, need int64, fix, text string) {
	if k.f.Member && free >= need/4 {
		k.addf("disk-full", SeverityWarning, fix, "%s for an installation", text)
		return
	}
	k.addf("disk-full", SeverityError, fix+"   # free some space, or pass --ignore disk-full to apply", "%s", text)
}

func (k *hostChecker) resources() {
	memory := int64(minWorkerMemory)
	if k.h.IsControlPlane() {
		memory = minControlPlaneMemory
		if k.f.CPUs < minControlPlaneCPUs {
			k.addf("cpu-few", SeverityError, "nproc   # give it another CPU, or another role",
				"has %d CPU, and a control plane needs %d", k.f.CPUs, minControlPlaneCPUs)
		}
	}
	if k.f.Memory < memory {
		k.addf("memory-small", SeverityError, "free -m   # give it more memory, or another role",
			"has %d MiB of memory, and its roles need %d", k.f.Memory>>20, memory>>20)
	}
	if k.f.DiskFree < minDisk {
		k.diskFull(k.f.DiskFree, minDisk, "df -h /var/lib && du -xsh /var/lib/*",
			fmt.Sprintf("has %.1f GiB free in /var/lib, and %d are needed", float64(k.f.DiskFree)/(1<<30), minDisk>>30))
	}
	for _, f := range k.f.Filesystems {
		if need := k.needs(f.Path); f.Free < need {
			k.diskFull(f.Free, need, fmt.Sprintf("df -h %s && du -xsh %s", f.Path, f.Path),
				fmt.Sprintf("has %.1f GiB free in %s, a file system of its own, and %.1f are needed", float64(f.Free)/(1<<30), f.Path, float64(need)/(1<<30)))
		}
	}
	if k.h.IsControlPlane() && k.a != nil && k.a.Fsync > etcdtune.MaxFsync {
		k.addf("fsync-slow", SeverityWarning, "fio --rw=write --ioengine=sync --fdatasync=1 --directory=/var/lib --size=22m --bs=2300 --name=etcd   # and put /var/lib/etcd on a faster disk",
			"has an fsync latency of %s (99th percentile), but etcd needs at most %s", round(k.a.Fsync), etcdtune.MaxFsync)
	}
}

// needs is how much has to be free in a directory that is a file system of its own.
func (k *hostChecker) needs(path string) int64 {
	switch {
	case path == "/var/lib/containerd":
		return minDisk
	case path == "/var/lib/kubelet":
		return minKubeletDisk
	case path == "/var/lib/etcd" && k.h.IsControlPlane() && k.f.Ours:
		return minEtcdDiskLater
	case path == "/var/lib/etcd" && k.h.IsControlPlane():
		return minEtcdDisk
	}
	return 0
}

// runtime checks that containerd runs, and how it is configured.
func (k *hostChecker) runtime() {
	existing := k.inv.ContainerdMode(k.h) == inventory.ContainerdExisting
	if existing {
		k.runtimeConfig()
	}
	if existing && k.f.Cgroupfs {
		k.addf("containerd-cgroupfs", SeverityWarning, "set SystemdCgroup = true in the runc options of /etc/containerd/config.toml, then: systemctl restart containerd",
			"runs containerd without SystemdCgroup = true: with two cgroup managers, pods restart at random")
	}
	if s := k.inv.Site(k.h.Site); k.f.ProxyUnused && s != nil && s.HTTPProxy == "" && k.inv.Cluster.Source != inventory.SourceBundle {
		k.addf("proxy-unused", SeverityWarning, "grep -i https_proxy /etc/environment   # then set this URL as httpProxy: of site "+s.Name+" in the inventory",
			"has an HTTPS proxy for logins, but containerd would pull images without it")
	}
	u, known := k.f.Units["containerd"]
	if _, there := k.f.Versions["containerd"]; !there || !known || u.Active == "active" {
		return
	}
	severity, text := SeverityWarning, "does not run containerd, it is %s; apply starts it"
	switch {
	case strings.HasPrefix(u.Enabled, "masked"):
		severity, text = SeverityError, "cannot run containerd: its unit is masked, and %s"
	case existing:
		severity, text = SeverityError, "does not run containerd, it is %s, and containerd: {mode: existing} leaves it unchanged"
	}
	k.addf("containerd-down", severity, "systemctl unmask containerd; systemctl enable --now containerd; journalctl -u containerd -n 20", text, quoteEmpty(u.Active))
}

// runtimeConfig checks the configuration with which a containerd that kubeinit does not configure starts next.
func (k *hostChecker) runtimeConfig() {
	c := k.f.Containerd
	add := func(edit, format string, args ...any) {
		k.addf("containerd-config", SeverityError, edit+" in "+containerd.File+", then: systemctl restart containerd   # or set containerd: managed in the inventory", format, args...)
	}
	if c.Error != "" {
		add("correct the error", "has a containerd configuration that does not load: %s", c.Error)
	}
	if c.CRIDisabled {
		add("remove cri from disabled_plugins", "has a containerd configuration that disables the plug-in cri, which the kubelet needs")
	}
	if k.inv.Cluster.CNI.Mode != inventory.CNIRoutes {
		return
	}
	// The test bed installs a plug-in of its own.
	if len(c.PluginDirs) > 0 && !slices.Contains(c.PluginDirs, containerd.CNIPlugins) && (!c.HasPlugins || k.inv.Cluster.Testbed) {
		add("set bin_dir (bin_dirs from 2.1 on) to "+containerd.CNIPlugins, "has a containerd that looks for CNI plug-ins in %s, which lacks those of the pod network", list(c.PluginDirs))
	}
	if c.ConfigDir != "" && path.Clean(c.ConfigDir) != containerd.CNIConfigs {
		add("set conf_dir to "+containerd.CNIConfigs, "has a containerd that reads the CNI configuration from %s", c.ConfigDir)
	}
}

// nameservers checks the resolv.conf that the kubelet passes to pods.
func (k *hostChecker) nameservers() {
	file, servers := k.f.ResolvConf(), k.f.Nameservers
	if file != "/etc/resolv.conf" {
		servers = k.f.Upstreams
	}
	switch {
	case len(servers) == 0 && file != "/etc/resolv.conf":
		k.addf("resolv-empty", SeverityError, "resolvectl dns INTERFACE ADDRESS   # and in the network configuration",
			"has no name server in %s, and CoreDNS does not start without one", file)
	case len(servers) == 0:
		k.addf("resolv-empty", SeverityError, "echo nameserver ADDRESS >> /etc/resolv.conf",
			"has no name server in /etc/resolv.conf, and CoreDNS does not start without one")
	case allLoopback(servers):
		k.addf("resolv-loopback", SeverityError, "resolvectl status   # or write a name server that pods reach into "+file,
			"has only %s in %s, so CoreDNS would forward queries to itself", list(servers), file)
	}
}

func allLoopback(servers []string) bool {
	return !slices.ContainsFunc(servers, func(s string) bool {
		a, err := netip.ParseAddr(s)
		return err == nil && !a.IsLoopback()
	})
}

func (k *hostChecker) leftovers() {
	if len(k.f.Leftovers) == 0 || k.f.Member {
		return
	}
	reset := "kubeadm reset -f"
	if !slices.ContainsFunc(k.f.Leftovers, func(file string) bool { return strings.HasPrefix(file, "/var/lib/etcd/") }) {
		reset += " --skip-phases=remove-etcd-member" // that phase empties /var/lib/etcd
	}
	k.addf("leftovers", SeverityError, reset+" && rm -rf --one-file-system "+host.Quote(k.f.Leftovers...)+"   # only if that cluster is no longer needed",
		"has files of another cluster: %s", list(k.f.Leftovers))
}
