package preflight

import "github.com/planetmesh/planetmesh/internal/diagnostics/catalogue"

// Catalogue explains the IDs of the findings of kubeinit check. Each entry has an ID, its cause and its fix, in Markdown.
func Catalogue() catalogue.Catalogue {
	return catalogue.Catalogue{
		{Subject: "Inventory and packages", Entries: packageEntries},
		{Subject: "SSH access", Entries: sshEntries},
		{Subject: "Host", Entries: hostEntries},
		{Subject: "Addresses, routes and firewalls", Entries: addressEntries},
		{Subject: "Paths between hosts", Entries: pathEntries},
		{Subject: "Mesh", Entries: meshEntries},
	}
}

var packageEntries = []catalogue.Entry{{
	Name:  "inventory",
	Cause: "The inventory is invalid.",
	Fix:   "Correct the line that is named.",
}, {
	Name:  "quorum-two-sites",
	Cause: "The control planes are in exactly two sites.",
	Fix:   "Use one site, or at least three.",
}, {
	Name:  "bundle-unfit",
	Cause: "The bundle is unreadable, or for another version or CPU architecture.",
	Fix:   "Create a matching bundle.",
}, {
	Name:  "package-missing",
	Cause: "A required program, `nft` or a CNI plug-in is not installed.",
	Fix:   "Run the printed command, or set `source: packages` or `bundle`.",
}, {
	Name:  "package-source",
	Cause: "The inventory has `source: apt`, but the host has no apt.",
	Fix:   "Set `source: packages`.",
}, {
	Name:  "package-version",
	Cause: "kubeadm or kubelet is not the inventory's version.",
	Fix:   "Install that version, or correct `version:`.",
}, {
	Name:  "containerd-old",
	Cause: "containerd is too old (a warning if only a later Kubernetes version drops it).",
	Fix:   "Upgrade containerd.",
}, {
	Name:  "containerd-down",
	Cause: "containerd is stopped or masked (a warning if `apply` can start it).",
	Fix:   "Run `systemctl unmask containerd; systemctl enable --now containerd`.",
}, {
	Name:  "containerd-config",
	Cause: "The configuration of an `existing` containerd does not load, disables the CRI, or names other CNI directories.",
	Fix:   "Edit the file as printed, or let kubeinit manage containerd.",
}, {
	Name:  "containerd-cgroupfs",
	Cause: "Warning: an `existing` containerd does not use the systemd cgroup driver.",
	Fix:   "Set `SystemdCgroup = true` and restart containerd.",
}, {
	Name:  "proxy-unused",
	Cause: "Warning: `/etc/environment` has an HTTPS proxy, and containerd has none.",
	Fix:   "Set the site's [`httpProxy`](../kubernetes/hosts.md#http-proxies).",
}, {
	Name: "leftovers",
	Cause: "The host has files of another cluster, or [its journal or CA](kubeinit-safety.md#proof-of-ownership) is of another " +
		"cluster.",
	Fix: "Only if that cluster is no longer needed, run `kubeadm reset -f`, and remove the files.",
}}

var sshEntries = []catalogue.Entry{{
	Name:  "host-unreachable",
	Cause: "kubeinit gets no SSH connection to the host.",
	Fix:   "Try `ssh`, and correct the address, the port or the firewall.",
}, {
	Name:  "site-unreachable",
	Cause: "No host of a site answers.",
	Fix:   "Check meshd and the uplink on the gateway of that site.",
}, {
	Name:  "host-key-unknown",
	Cause: "The host key is not in `known_hosts`.",
	Fix:   "Compare the fingerprint, then add the key with `ssh-keyscan`.",
}, {
	Name:  "host-key-changed",
	Cause: "The host key has changed or is revoked.",
	Fix:   "If the machine was reinstalled, replace the entry; otherwise suspect a man-in-the-middle attack.",
}, {
	Name:  "host-login",
	Cause: "The host accepts none of your keys.",
	Fix:   "Run `ssh-copy-id`, or set `ssh.key`.",
}, {
	Name:  "host-sudo",
	Cause: "sudo fails, or wants a password or a terminal.",
	Fix:   "Run kubeinit in a terminal, or add the printed rule to `/etc/sudoers.d/kubeinit`.",
}, {
	Name:  "host-stalled",
	Cause: "Small SSH messages pass but large ones time out: a PMTU black hole, or an overloaded host.",
	Fix:   "Allow ICMP \"fragmentation needed\", or lower the host's MTU.",
}, {
	Name:  "agent-failed",
	Cause: "The probe binary could not be uploaded or run.",
	Fix: "Check the space and mount options of `/var/lib/kubeinit`, or build the missing agent with the printed `make` " +
		"command.",
}, {
	Name:  "facts-unreadable",
	Cause: "Warning: the host's facts cannot be parsed.",
	Fix:   "Install iproute2, nftables and coreutils.",
}}

var hostEntries = []catalogue.Entry{{
	Name:  "systemd-missing",
	Cause: "PID 1 is not systemd.",
	Fix:   "Boot with systemd.",
}, {
	Name:  "kernel-old",
	Cause: "The kernel is too old for kubeadm (a warning), or for kube-proxy's nftables mode.",
	Fix:   "Upgrade the kernel; for kube-proxy, `kubeProxy: {mode: iptables}` helps too.",
}, {
	Name:  "selinux-enforcing",
	Cause: "SELinux is in enforcing mode.",
	Fix:   "Run `setenforce 0`, and set `SELINUX=permissive` in `/etc/selinux/config`.",
}, {
	Name:  "hosts-rewritten",
	Cause: "Note: cloud-init rewrites `/etc/hosts` from a template without the API's name.",
	Fix:   "Run `kubeinit apply`.",
}, {
	Name:  "module-missing",
	Cause: "A required kernel module is missing.",
	Fix:   "Install the printed package of modules, or another kernel.",
}, {
	Name:  "cgroup-v1",
	Cause: "The host uses cgroup v1 (a note with `allowCgroupV1`).",
	Fix:   "Boot with `systemd.unified_cgroup_hierarchy=1`, or set `allowCgroupV1: true`.",
}, {
	Name:  "cgroup-controller-missing",
	Cause: "A cgroup controller is disabled, such as memory on a Raspberry Pi.",
	Fix:   "Enable the controller on the kernel command line.",
}, {
	Name:  "swap-at-boot",
	Cause: "Warning: swap is off, but `/etc/fstab` or a service turns it on at the next boot.",
	Fix:   "Comment the line out, or disable the service.",
}, {
	Name:  "swap-on",
	Cause: "Swap is on, and the kubelet does not start with swap.",
	Fix:   "Run `swapoff -a`, and disable its fstab lines or units.",
}, {
	Name:  "cpu-few",
	Cause: "A control plane has fewer than 2 CPUs.",
	Fix:   "Add a CPU, or change the role.",
}, {
	Name:  "memory-small",
	Cause: "The host has too little memory for its roles.",
	Fix:   "Add memory, or change the role.",
}, {
	Name: "disk-full",
	Cause: "`/var/lib`, etcd or the kubelet has too little free space (on a running node, a warning while a quarter of the " +
		"needed space is left).",
	Fix: "Free space.",
}, {
	Name:  "fsync-slow",
	Cause: "Warning: the disk's fsync latency is too high for etcd.",
	Fix:   "Put `/var/lib/etcd` on a faster disk.",
}, {
	Name:  "port-in-use",
	Cause: "Another process listens on a port that the cluster needs.",
	Fix:   "Stop that service.",
}, {
	Name:  "resolv-empty",
	Cause: "No name server is configured, so CoreDNS would not start.",
	Fix:   "Configure a name server.",
}, {
	Name:  "resolv-loopback",
	Cause: "All name servers are on loopback, so CoreDNS would forward to itself.",
	Fix:   "Configure a name server that pods can reach.",
}, {
	Name:  "clock-skew",
	Cause: "Clocks differ by more than 1 s.",
	Fix:   "Run `timedatectl set-ntp true`.",
}, {
	Name:  "clock-unknown",
	Cause: "Warning: `date` does not report the time.",
	Fix:   "Check `date +%s.%N`.",
}, {
	Name:  "time-sync-missing",
	Cause: "Note: no time synchronisation service runs.",
	Fix:   "Install systemd-timesyncd or chrony.",
}, {
	Name:  "hostname-duplicate",
	Cause: "Warning: hosts have the same host name; Nodes get the names of the inventory.",
	Fix:   "Run `hostnamectl set-hostname`.",
}, {
	Name:  "machine-id-duplicate",
	Cause: "Cloned hosts have the same `/etc/machine-id`.",
	Fix:   "Regenerate the ID with `systemd-machine-id-setup`, and reboot.",
}, {
	Name:  "uuid-duplicate",
	Cause: "Warning: cloned virtual machines have the same hardware UUID.",
	Fix:   "Give each machine its own value in the hypervisor.",
}, {
	Name:  "mac-duplicate",
	Cause: "Warning: hosts have the same MAC address.",
	Fix:   "Give each machine its own value in the hypervisor.",
}}

var addressEntries = []catalogue.Entry{{
	Name:  "address-missing",
	Cause: "No interface has the `nodeIP`.",
	Fix:   "Correct the inventory or the host.",
}, {
	Name:  "address-duplicate",
	Cause: "Another machine on the LAN has the same address.",
	Fix:   "Renumber that machine.",
}, {
	Name:  "route-default-missing",
	Cause: "The host has no default route.",
	Fix:   "Add a default route.",
}, {
	Name:  "range-overlap",
	Cause: "A route on the host, such as a cloud network or the pods of another cluster, overlaps the pod or Service range.",
	Fix:   "Remove the route, or choose another range.",
}, {
	Name:  "firewall-forward-drop",
	Cause: "A forward chain drops or rejects by default.",
	Fix:   "Run the printed [commands](../kubernetes/hosts.md#firewalls).",
}, {
	Name:  "firewall-active",
	Cause: "Warning: ufw or firewalld runs on a host where other findings show blocked traffic.",
	Fix:   "Run what `check --firewall ufw` or `firewalld` prints.",
}, {
	Name:  "port-filtered",
	Cause: "A firewall drops connections to a TCP port.",
	Fix:   "Insert the printed rule, on the host or a router.",
}, {
	Name:  "port-refused",
	Cause: "A firewall resets connections to a listening port.",
	Fix:   "Insert the printed rule.",
}, {
	Name:  "port-unreachable",
	Cause: "A router or firewall rejects connections with an ICMP error.",
	Fix:   "Insert the printed rule there.",
}, {
	Name:  "port-silent",
	Cause: "Warning: a connection opens, but the probe gets no answer in time.",
	Fix:   "Check again when the hosts are idle; otherwise look for a proxy with `traceroute -T`.",
}, {
	Name:  "port-foreign",
	Cause: "A proxy, or another machine with the same address, answers.",
	Fix:   "Find that machine with `ip neigh` and `traceroute -T`.",
}, {
	Name:  "probe-filtered",
	Cause: "Warning: the UDP probe port is blocked, so latency, loss and MTU are unknown.",
	Fix:   "Insert the printed rule.",
}}

var pathEntries = []catalogue.Entry{{
	Name:  "path-missing",
	Cause: "Two hosts do not reach each other.",
	Fix:   "Check routes, and `meshd status` on the gateways.",
}, {
	Name:  "pair-unmeasured",
	Cause: "Warning: a probe did not finish, or a service stopped while its port was checked.",
	Fix:   "Run `check` again when the hosts are less busy.",
}, {
	Name:  "loss-one-way",
	Cause: "Packets are lost in one direction: a warning above 2 %, an error above 10 %.",
	Fix:   "Find the link with `mtr`.",
}, {
	Name:  "loss-both-ways",
	Cause: "Packets are lost in both directions: a warning above 2 %, an error above 10 %.",
	Fix:   "Find the link with `mtr`.",
}, {
	Name:  "reordering",
	Cause: "Warning: more than 5 % of the packets are reordered.",
	Fix:   "Use per-flow ECMP, not per-packet balancing.",
}, {
	Name:  "mtu-black-hole",
	Cause: "Large packets are silently dropped.",
	Fix:   "Allow ICMP \"fragmentation needed\", or set the route's MTU.",
}, {
	Name:  "mtu-one-way",
	Cause: "Large packets are silently dropped in one direction.",
	Fix:   "Allow ICMP \"fragmentation needed\", or set the route's MTU.",
}, {
	Name:  "mtu-small",
	Cause: "The path MTU is below 1280.",
	Fix:   "Raise the MTU of the links on the path.",
}, {
	Name:  "source-rewritten",
	Cause: "NAT between sites changes source addresses.",
	Fix:   "Exclude the other sites' prefixes from masquerading.",
}, {
	Name:  "route-asymmetric",
	Cause: "Warning: the two directions have different hop counts.",
	Fix:   "Compare `traceroute` from both ends; stateful firewalls may drop such flows.",
}, {
	Name:  "etcd-rtt-high",
	Cause: "The latency between control planes is high: a warning above a round trip of 50 ms, an error above 100 ms.",
	Fix:   "Put the control planes into one site, or set `etcd: {acceptSlow: true}`.",
}}

var meshEntries = []catalogue.Entry{{
	Name:  "mesh-down",
	Cause: "meshd does not run on a gateway or member.",
	Fix:   "Run `systemctl start meshd`.",
}, {
	Name:  "mesh-no-route",
	Cause: "The gateways of two sites do not reach each other.",
	Fix:   "Run `meshd ping`; allow meshd's UDP port.",
}, {
	Name:  "next-hop",
	Cause: "A site's `nextHop` is on the standby gateway; or no gateway has that address, and no host routes through it.",
	Fix:   "Restart keepalived on the active gateway; correct `nextHop`.",
}, {
	Name:  "standby-without-vrrp",
	Cause: "Warning: keepalived holds `nextHop` on one gateway, and does not run on another.",
	Fix:   "Run `systemctl enable --now keepalived`.",
}, {
	Name:  "mesh-relayed",
	Cause: "Note: two gateways use a relay.",
	Fix:   "Allow the UDP port on one of the gateways, or configure a reachable endpoint.",
}, {
	Name:  "address-not-announced",
	Cause: "No gateway announces a route to a `nodeIP`.",
	Fix:   "Add its prefix to `announce:` in `meshd.yaml`, or correct `nodeIP`.",
}, {
	Name:  "mesh-outside",
	Cause: "Note: hosts with `mesh: node` have not joined yet.",
	Fix:   "Run `kubeinit apply`.",
}, {
	Name:  "mesh-port-closed",
	Cause: "UDP port 17946 is blocked between hosts with `mesh: node`.",
	Fix:   "Allow the port, also in the provider's firewall.",
}, {
	Name:  "mesh-foreign",
	Cause: "A host with `mesh: node` is a member of another mesh.",
	Fix:   "If that mesh is no longer needed, stop meshd and move its state away.",
}, {
	Name:  "mesh-revoked",
	Cause: "A host with `mesh: node` was revoked or replaced, for example while the host was down and the inventory lacked it.",
	Fix:   "Run `kubeinit reset -f FILE HOST`, and apply again.",
}, {
	Name:  "pods-by-hand",
	Cause: "The [manual steps for an OpenVPN site](../kubernetes/install.md#a-site-behind-an-openvpn-router) are missing.",
	Fix:   "Run the printed commands.",
}}
