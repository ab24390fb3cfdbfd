package check

// The headings of the manual for kubeinit check. The checks of one subject are declared together.
const (
	packageSubject = "Inventory and packages"
	sshSubject     = "SSH access"
	hostSubject    = "Host"
	addressSubject = "Addresses, routes and firewalls"
	pathSubject    = "Paths between hosts"
	meshSubject    = "Mesh"
)

// The checks under the heading "Inventory and packages".
var (
	Inventory = Preflight.declare(packageSubject, Check{
		name:  "inventory",
		cause: "The inventory is invalid.",
		fix:   "Correct the line that is named.",
	})
	QuorumTwoSites = Preflight.declare(packageSubject, Check{
		name:  "quorum-two-sites",
		cause: "The control planes are in exactly two sites.",
		fix:   "Use one site, or at least three.",
	})
	BundleUnfit = Preflight.declare(packageSubject, Check{
		name:  "bundle-unfit",
		cause: "The bundle is unreadable, or for another version or CPU architecture.",
		fix:   "Create a matching bundle.",
	})
	PackageMissing = Preflight.declare(packageSubject, Check{
		name:  "package-missing",
		cause: "A required program, `nft` or a CNI plug-in is not installed.",
		fix:   "Run the printed command, or set `source: packages` or `bundle`.",
	})
	PackageSource = Preflight.declare(packageSubject, Check{
		name:  "package-source",
		cause: "The inventory has `source: apt`, but the host has no apt.",
		fix:   "Set `source: packages`.",
	})
	PackageVersion = Preflight.declare(packageSubject, Check{
		name:  "package-version",
		cause: "kubeadm or kubelet is not the inventory's version.",
		fix:   "Install that version, or correct `version:`.",
	})
	ContainerdOld = Preflight.declare(packageSubject, Check{
		name:  "containerd-old",
		cause: "containerd is too old (a warning if it works, but upstream no longer supports it).",
		fix:   "Upgrade containerd.",
	})
	ContainerdDown = Preflight.declare(packageSubject, Check{
		name:  "containerd-down",
		cause: "containerd is stopped or masked (a warning if `apply` can start it).",
		fix:   "Run `systemctl unmask containerd; systemctl enable --now containerd`.",
	})
	ContainerdConfig = Preflight.declare(packageSubject, Check{
		name:  "containerd-config",
		cause: "The configuration of an `existing` containerd does not load, disables the CRI, or names other CNI directories.",
		fix:   "Edit the file as printed, or let kubeinit manage containerd.",
	})
	ContainerdCgroupfs = Preflight.declare(packageSubject, Check{
		name:  "containerd-cgroupfs",
		cause: "Warning: an `existing` containerd does not use the systemd cgroup driver.",
		fix:   "Set `SystemdCgroup = true` and restart containerd.",
	})
	ProxyUnused = Preflight.declare(packageSubject, Check{
		name:  "proxy-unused",
		cause: "Warning: `/etc/environment` has an HTTPS proxy, and containerd has none.",
		fix:   "Set the site's [`httpProxy`](../kubernetes/install.md#http-proxies).",
	})
	Leftovers = Preflight.declare(packageSubject, Check{
		name: "leftovers",
		cause: "The host has files of another cluster, or [its journal or CA](../kubernetes/operations.md#proof-of-ownership) " +
			"is of another cluster.",
		fix: "Only if that cluster is no longer needed, run `kubeadm reset -f`, and remove the files.",
	})
)

// The checks under the heading "SSH access".
var (
	HostUnreachable = Preflight.declare(sshSubject, Check{
		name:  "host-unreachable",
		cause: "kubeinit gets no SSH connection to the host.",
		fix:   "Try `ssh`, and correct the address, the port or the firewall.",
	})
	SiteUnreachable = Preflight.declare(sshSubject, Check{
		name:  "site-unreachable",
		cause: "No host of a site answers.",
		fix:   "Check meshd and the uplink on the gateway of that site.",
	})
	HostKeyUnknown = Preflight.declare(sshSubject, Check{
		name:  "host-key-unknown",
		cause: "The host key is not in `known_hosts`.",
		fix:   "Compare the fingerprint, then add the key with `ssh-keyscan`.",
	})
	HostKeyChanged = Preflight.declare(sshSubject, Check{
		name:  "host-key-changed",
		cause: "The host key has changed or is revoked.",
		fix:   "If the machine was reinstalled, replace the entry; otherwise suspect a man-in-the-middle attack.",
	})
	HostLogin = Preflight.declare(sshSubject, Check{
		name:  "host-login",
		cause: "The host accepts none of your keys.",
		fix:   "Run `ssh-copy-id`, or set `ssh.key`.",
	})
	HostSudo = Preflight.declare(sshSubject, Check{
		name:  "host-sudo",
		cause: "sudo fails, or wants a password or a terminal.",
		fix:   "Run kubeinit in a terminal, or add the printed rule to `/etc/sudoers.d/kubeinit`.",
	})
	HostStalled = Preflight.declare(sshSubject, Check{
		name:  "host-stalled",
		cause: "Small SSH messages pass but large ones time out: a PMTU black hole, or an overloaded host.",
		fix:   "Allow ICMP \"fragmentation needed\", or lower the host's MTU.",
	})
	AgentFailed = Preflight.declare(sshSubject, Check{
		name:  "agent-failed",
		cause: "The probe binary could not be uploaded or run.",
		fix:   "Check the space and mount options of `/var/lib/kubeinit`, or build the missing agent with the printed `make` command.",
	})
	FactsUnreadable = Preflight.declare(sshSubject, Check{
		name:  "facts-unreadable",
		cause: "Warning: the host's facts cannot be parsed.",
		fix:   "Install iproute2, nftables and coreutils.",
	})
)

// The checks under the heading "Host".
var (
	SystemdMissing = Preflight.declare(hostSubject, Check{
		name:  "systemd-missing",
		cause: "PID 1 is not systemd.",
		fix:   "Boot with systemd.",
	})
	KernelOld = Preflight.declare(hostSubject, Check{
		name:  "kernel-old",
		cause: "The kernel is too old for kubeadm (a warning), or for kube-proxy's nftables mode.",
		fix:   "Upgrade the kernel; for kube-proxy, `kubeProxy: {mode: iptables}` helps too.",
	})
	SELinuxEnforcing = Preflight.declare(hostSubject, Check{
		name:  "selinux-enforcing",
		cause: "SELinux is in enforcing mode.",
		fix:   "Run `setenforce 0`, and set `SELINUX=permissive` in `/etc/selinux/config`.",
	})
	HostsRewritten = Preflight.declare(hostSubject, Check{
		name:  "hosts-rewritten",
		cause: "Note: cloud-init rewrites `/etc/hosts` from a template without the API's name.",
		fix:   "Run `kubeinit apply`.",
	})
	ModuleMissing = Preflight.declare(hostSubject, Check{
		name:  "module-missing",
		cause: "A required kernel module is missing.",
		fix:   "Install the printed package of modules, or another kernel.",
	})
	CgroupV1 = Preflight.declare(hostSubject, Check{
		name:  "cgroup-v1",
		cause: "The host uses cgroup v1 (a note with `allowCgroupV1`).",
		fix:   "Boot with `systemd.unified_cgroup_hierarchy=1`, or set `allowCgroupV1: true`.",
	})
	CgroupControllerMissing = Preflight.declare(hostSubject, Check{
		name:  "cgroup-controller-missing",
		cause: "A cgroup controller is disabled, such as memory on a Raspberry Pi.",
		fix:   "Enable the controller on the kernel command line.",
	})
	SwapAtBoot = Preflight.declare(hostSubject, Check{
		name:  "swap-at-boot",
		cause: "Warning: `/etc/fstab` or a service turns swap on at the next boot, on Linux before 6.4.",
		fix:   "Comment the line out, or disable the service.",
	})
	SwapOn = Preflight.declare(hostSubject, Check{
		name:  "swap-on",
		cause: "Swap is on, and Linux before 6.4 can write the Secrets of pods there.",
		fix:   "Run `swapoff -a`, and disable its fstab lines or units.",
	})
	CPUFew = Preflight.declare(hostSubject, Check{
		name:  "cpu-few",
		cause: "A control plane has fewer than 2 CPUs.",
		fix:   "Add a CPU, or change the role.",
	})
	MemorySmall = Preflight.declare(hostSubject, Check{
		name:  "memory-small",
		cause: "The host has too little memory for its roles.",
		fix:   "Add memory, or change the role.",
	})
	DiskFull = Preflight.declare(hostSubject, Check{
		name: "disk-full",
		cause: "`/var/lib`, etcd or the kubelet has too little free space (on a running node, a warning while a quarter of the " +
			"needed space is left).",
		fix: "Free space.",
	})
	FsyncSlow = Preflight.declare(hostSubject, Check{
		name:  "fsync-slow",
		cause: "Warning: the disk's fsync latency is too high for etcd.",
		fix:   "Put `/var/lib/etcd` on a faster disk.",
	})
	PortInUse = Preflight.declare(hostSubject, Check{
		name:  "port-in-use",
		cause: "Another process listens on a port that the cluster needs.",
		fix:   "Stop that service.",
	})
	ResolvEmpty = Preflight.declare(hostSubject, Check{
		name:  "resolv-empty",
		cause: "No name server is configured, so CoreDNS would not start.",
		fix:   "Configure a name server.",
	})
	ResolvLoopback = Preflight.declare(hostSubject, Check{
		name:  "resolv-loopback",
		cause: "All name servers are on loopback, so CoreDNS would forward to itself.",
		fix:   "Configure a name server that pods can reach.",
	})
	ClockSkew = Preflight.declare(hostSubject, Check{
		name:  "clock-skew",
		cause: "Clocks differ by more than 1 s.",
		fix:   "Run `timedatectl set-ntp true`.",
	})
	ClockUnknown = Preflight.declare(hostSubject, Check{
		name:  "clock-unknown",
		cause: "Warning: `date` does not report the time.",
		fix:   "Check `date +%s.%N`.",
	})
	TimeSyncMissing = Preflight.declare(hostSubject, Check{
		name:  "time-sync-missing",
		cause: "Note: no time synchronisation service runs.",
		fix:   "Install systemd-timesyncd or chrony.",
	})
	HostnameDuplicate = Preflight.declare(hostSubject, Check{
		name:  "hostname-duplicate",
		cause: "Warning: hosts have the same host name; Nodes get the names of the inventory.",
		fix:   "Run `hostnamectl set-hostname`.",
	})
	MachineIDDuplicate = Preflight.declare(hostSubject, Check{
		name:  "machine-id-duplicate",
		cause: "Cloned hosts have the same `/etc/machine-id`.",
		fix:   "Regenerate the ID with `systemd-machine-id-setup`, and reboot.",
	})
	UUIDDuplicate = Preflight.declare(hostSubject, Check{
		name:  "uuid-duplicate",
		cause: "Warning: cloned virtual machines have the same hardware UUID.",
		fix:   "Give each machine its own value in the hypervisor.",
	})
	MACDuplicate = Preflight.declare(hostSubject, Check{
		name:  "mac-duplicate",
		cause: "Warning: hosts have the same MAC address.",
		fix:   "Give each machine its own value in the hypervisor.",
	})
)

// The checks under the heading "Addresses, routes and firewalls".
var (
	AddressMissing = Preflight.declare(addressSubject, Check{
		name:  "address-missing",
		cause: "No interface has the `nodeIP`.",
		fix:   "Correct the inventory or the host.",
	})
	AddressDuplicate = Preflight.declare(addressSubject, Check{
		name:  "address-duplicate",
		cause: "Another machine on the LAN has the same address.",
		fix:   "Renumber that machine.",
	})
	RouteDefaultMissing = Preflight.declare(addressSubject, Check{
		name:  "route-default-missing",
		cause: "The host has no default route.",
		fix:   "Add a default route.",
	})
	RangeOverlap = Preflight.declare(addressSubject, Check{
		name:  "range-overlap",
		cause: "A route on the host, such as a cloud network or the pods of another cluster, overlaps the pod or Service range.",
		fix:   "Remove the route, or choose another range.",
	})
	FirewallForwardDrop = Preflight.declare(addressSubject, Check{
		name:  "firewall-forward-drop",
		cause: "A forward chain drops or rejects by default.",
		fix:   "Run the printed [commands](../kubernetes/install.md#firewalls).",
	})
	FirewallActive = Preflight.declare(addressSubject, Check{
		name:  "firewall-active",
		cause: "Warning: ufw or firewalld runs on a host where other findings show blocked traffic.",
		fix:   "Run what `check --firewall ufw` or `firewalld` prints.",
	})
	PortFiltered = Preflight.declare(addressSubject, Check{
		name:  "port-filtered",
		cause: "A firewall drops connections to a TCP port.",
		fix:   "Insert the printed rule, on the host or a router.",
	})
	PortRefused = Preflight.declare(addressSubject, Check{
		name:  "port-refused",
		cause: "A firewall resets connections to a listening port.",
		fix:   "Insert the printed rule.",
	})
	PortUnreachable = Preflight.declare(addressSubject, Check{
		name:  "port-unreachable",
		cause: "A router or firewall rejects connections with an ICMP error.",
		fix:   "Insert the printed rule there.",
	})
	PortSilent = Preflight.declare(addressSubject, Check{
		name:  "port-silent",
		cause: "Warning: a connection opens, but the probe gets no answer in time.",
		fix:   "Check again when the hosts are idle; otherwise look for a proxy with `traceroute -T`.",
	})
	PortForeign = Preflight.declare(addressSubject, Check{
		name:  "port-foreign",
		cause: "A proxy, or another machine with the same address, answers.",
		fix:   "Find that machine with `ip neigh` and `traceroute -T`.",
	})
	ProbeFiltered = Preflight.declare(addressSubject, Check{
		name:  "probe-filtered",
		cause: "Warning: the UDP probe port is blocked, so latency, loss and MTU are unknown.",
		fix:   "Insert the printed rule.",
	})
)

// The checks under the heading "Paths between hosts".
var (
	PathMissing = Preflight.declare(pathSubject, Check{
		name:  "path-missing",
		cause: "Two hosts do not reach each other.",
		fix:   "Check routes, and `meshd status` on the gateways.",
	})
	PairUnmeasured = Preflight.declare(pathSubject, Check{
		name:  "pair-unmeasured",
		cause: "Warning: a probe did not finish, or a service stopped while its port was checked.",
		fix:   "Run `check` again when the hosts are less busy.",
	})
	LossOneWay = Preflight.declare(pathSubject, Check{
		name:  "loss-one-way",
		cause: "Packets are lost in one direction: a warning above 2 %, an error above 10 %.",
		fix:   "Find the link with `mtr`.",
	})
	LossBothWays = Preflight.declare(pathSubject, Check{
		name:  "loss-both-ways",
		cause: "Packets are lost in both directions: a warning above 2 %, an error above 10 %.",
		fix:   "Find the link with `mtr`.",
	})
	Reordering = Preflight.declare(pathSubject, Check{
		name:  "reordering",
		cause: "Warning: more than 5 % of the packets are reordered.",
		fix:   "Use per-flow ECMP, not per-packet balancing.",
	})
	MTUBlackHole = Preflight.declare(pathSubject, Check{
		name:  "mtu-black-hole",
		cause: "Large packets are silently dropped.",
		fix:   "Allow ICMP \"fragmentation needed\", or set the route's MTU.",
	})
	MTUOneWay = Preflight.declare(pathSubject, Check{
		name:  "mtu-one-way",
		cause: "Large packets are silently dropped in one direction.",
		fix:   "Allow ICMP \"fragmentation needed\", or set the route's MTU.",
	})
	MTUSmall = Preflight.declare(pathSubject, Check{
		name:  "mtu-small",
		cause: "The path MTU is below 1280.",
		fix:   "Raise the MTU of the links on the path.",
	})
	SourceRewritten = Preflight.declare(pathSubject, Check{
		name:  "source-rewritten",
		cause: "NAT between sites changes source addresses.",
		fix:   "Exclude the other sites' prefixes from masquerading.",
	})
	RouteAsymmetric = Preflight.declare(pathSubject, Check{
		name:  "route-asymmetric",
		cause: "Warning: the two directions have different hop counts.",
		fix:   "Compare `traceroute` from both ends; stateful firewalls may drop such flows.",
	})
	EtcdRTTHigh = Preflight.declare(pathSubject, Check{
		name:  "etcd-rtt-high",
		cause: "The latency between control planes is high: a warning above a round trip of 50 ms, an error above 100 ms.",
		fix:   "Put the control planes into one site, or set `etcd: {acceptSlow: true}`.",
	})
)

// The checks under the heading "Mesh".
var (
	MeshDown = Preflight.declare(meshSubject, Check{
		name:  "mesh-down",
		cause: "meshd does not run on a gateway or member.",
		fix:   "Run `systemctl start meshd`.",
	})
	MeshNoRoute = Preflight.declare(meshSubject, Check{
		name:  "mesh-no-route",
		cause: "The gateways of two sites do not reach each other.",
		fix:   "Run `meshd ping`; allow meshd's UDP port.",
	})
	NextHop = Preflight.declare(meshSubject, Check{
		name:  "next-hop",
		cause: "A site's `nextHop` is on the standby gateway; or no gateway has that address, and no host routes through it.",
		fix:   "Restart keepalived on the active gateway; correct `nextHop`.",
	})
	StandbyWithoutVRRP = Preflight.declare(meshSubject, Check{
		name:  "standby-without-vrrp",
		cause: "Warning: keepalived holds `nextHop` on one gateway, and does not run on another.",
		fix:   "Run `systemctl enable --now keepalived`.",
	})
	MeshRelayed = Preflight.declare(meshSubject, Check{
		name:  "mesh-relayed",
		cause: "Note: two gateways use a relay.",
		fix:   "Allow the UDP port on one of the gateways, or configure a reachable endpoint.",
	})
	AddressNotAnnounced = Preflight.declare(meshSubject, Check{
		name:  "address-not-announced",
		cause: "No gateway announces a route to a `nodeIP`.",
		fix:   "Add its prefix to `announce:` in `meshd.yaml`, or correct `nodeIP`.",
	})
	MeshOutside = Preflight.declare(meshSubject, Check{
		name:  "mesh-outside",
		cause: "Note: hosts with `mesh: node` have not joined yet.",
		fix:   "Run `kubeinit apply`.",
	})
	MeshPortClosed = Preflight.declare(meshSubject, Check{
		name:  "mesh-port-closed",
		cause: "UDP port 17946 is blocked between hosts with `mesh: node`.",
		fix:   "Allow the port, also in the provider's firewall.",
	})
	MeshForeign = Preflight.declare(meshSubject, Check{
		name:  "mesh-foreign",
		cause: "A host with `mesh: node` is a member of another mesh.",
		fix:   "If that mesh is no longer needed, stop meshd and move its state away.",
	})
	MeshRevoked = Preflight.declare(meshSubject, Check{
		name:  "mesh-revoked",
		cause: "A host with `mesh: node` was revoked or replaced, for example while the host was down and the inventory lacked it.",
		fix:   "Run `kubeinit reset -f FILE HOST`, and apply again.",
	})
	PodsByHand = Preflight.declare(meshSubject, Check{
		name:  "pods-by-hand",
		cause: "The [manual steps for an OpenVPN site](../kubernetes/install.md#a-site-behind-an-openvpn-router) are missing.",
		fix:   "Run the printed commands.",
	})
)
