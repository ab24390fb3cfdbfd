//go:build e2ekube

package e2etest

import (
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
)

// showSwap lists a swap partition in /proc/swaps.
const showSwap = `printf 'Filename\tType\tSize\tUsed\tPriority\n/dev/sda2\tpartition\t2097148\t0\t-2\n' > /run/swaps
mount --bind /run/swaps /proc/swaps`

// showOldKernel makes uname report a kernel on which check refuses swap. It runs in the root directory of a host.
const showOldKernel = `printf '#!/bin/sh\n[ "$1" = -r ] && echo 6.1.0 || exec /usr/bin/uname "$@"\n' > usr/local/bin/uname
chmod 755 usr/local/bin/uname`

// hostFaults are faults of a host itself.
func hostFaults() []injection {
	const fakeDate = "printf '#!/bin/sh\\nexec /usr/bin/date -d \"+90 seconds\" \"$@\"\\n' > /usr/local/bin/date; chmod 755 /usr/local/bin/date"
	const noOverlay = `grep -v overlay /proc/filesystems > /run/filesystems; mount --bind /run/filesystems /proc/filesystems
mount -t tmpfs tmpfs /sys/module; printf '#!/bin/sh\nexit 1\n' > /usr/local/sbin/modprobe; chmod 755 /usr/local/sbin/modprobe`
	return []injection{
		injection{name: "duplicate address", batch: "hosts", how: "another machine on the LAN gets master03's address", want: []expected{{
			id: "address-duplicate", hosts: "master03", text: "master03 shares its address 192.168.10.103 with another machine on its LAN", fix: "ip neigh show 192.168.10.103",
		}}}.script("lb", "ip address add 192.168.10.103/32 dev eth0", "ip address del 192.168.10.103/32 dev eth0"),
		injection{name: "clock ahead", batch: "hosts", how: "`date` on node01 is 90 s ahead", want: []expected{{
			id: "clock-skew", hosts: "node01", text: "the clock of node01 is 1m30s ahead of that of", fix: "on node01: timedatectl set-ntp true",
		}}}.script("node01", fakeDate, "rm /usr/local/bin/date"),
		injection{name: "swap on", batch: "hosts", how: "master01 reports Linux 6.1, and a swap partition", want: []expected{{
			id: "swap-on", hosts: "master01", text: "master01 has swap on /dev/sda2", fix: "on master01: swapoff -a",
		}}}.script("master01", showSwap+"; cd /; "+showOldKernel, "umount /proc/swaps; rm /usr/local/bin/uname"),
		injection{name: "kubelet of another version", batch: "hosts", how: "kubelet on node02 is 1.33.9", want: []expected{{
			id: "package-version", hosts: "node02", text: "node02 has kubelet 1.33.9, and the inventory says 1.34", fix: "on node02: apt-get install kubelet=1.34.*",
		}}}.script("node02", "printf '#!/bin/sh\\necho Kubernetes v1.33.9\\n' > /usr/local/bin/kubelet; chmod 755 /usr/local/bin/kubelet", "rm /usr/local/bin/kubelet"),
		injection{name: "runc missing", batch: "more of hosts", how: "runc is taken away from node01", want: []expected{{
			id: "package-missing", hosts: "node01", text: "node01 has no runc", fix: "apt-get install runc",
		}}}.script("node01", "mv /usr/sbin/runc /root", "mv /root/runc /usr/sbin"),
		injection{name: "containerd stopped", batch: "more of hosts", how: "`systemctl stop containerd` on node02, and mode existing", replace: []string{"mode: managed", "mode: existing"}, want: []expected{{
			id: "containerd-down", hosts: "node02", text: "node02 does not run containerd, it is inactive", fix: "systemctl enable --now containerd",
		}, { // the laboratory's containerd has the distribution's configuration
			id: "containerd-cgroupfs", severity: preflight.SeverityWarning, hosts: "master01 master02 master03 node01 node02 node03", text: "without SystemdCgroup = true", fix: "set SystemdCgroup = true",
		}}}.script("node02", "systemctl stop containerd", "systemctl start containerd"),
		injection{name: "kernel without overlay", batch: "hosts", how: "overlay is hidden on node03: in /proc/filesystems, /sys/module, and for modprobe", want: []expected{{
			id: "module-missing", hosts: "node03", text: "node03 has a kernel without the module overlay", fix: "modprobe overlay",
		}}}.script("node03", noOverlay, "umount /proc/filesystems /sys/module; rm /usr/local/sbin/modprobe"),
		injection{name: "host name twice", batch: "names", how: "node02 is called node01", want: []expected{{
			id: "hostname-duplicate", severity: preflight.SeverityWarning, hosts: "node01 node02", text: "node01 and node02 have the same host name, node01", fix: "hostnamectl set-hostname",
		}}}.script("node02", "hostname node01", "hostname node02"),
		injection{name: "copied machine", batch: "copies", how: "node02 has node01's /etc/machine-id", want: []expected{{
			id: "machine-id-duplicate", hosts: "node01 node02", text: "node01 and node02 have the same machine ID", fix: "systemd-machine-id-setup",
		}}}.by(func(c *cluster) {
			id := strings.TrimSpace(c.on("node01", "cat /etc/machine-id"))
			c.on("node02", "cp /etc/machine-id /root; echo "+id+" > /etc/machine-id")
		}, func(c *cluster) { c.on("node02", "mv /root/machine-id /etc") }),
		injection{name: "leftovers of another cluster", batch: "more of hosts", how: "/etc/kubernetes/kubelet.conf on node03", want: []expected{{
			id: "leftovers", hosts: "node03", text: "node03 has files of another cluster: /etc/kubernetes/kubelet.conf", fix: "kubeadm reset -f",
		}}}.script("node03", "mkdir -p /etc/kubernetes; touch /etc/kubernetes/kubelet.conf", "rm -r /etc/kubernetes"),
		injection{name: "disk of etcd full", batch: "hosts", how: "a file system of 64 MB at /var/lib/etcd of master02", want: []expected{{
			id: "disk-full", hosts: "master02", text: "GiB free in /var/lib/etcd, a file system of its own, and 2.0 are needed", fix: "on master02: df -h /var/lib/etcd",
		}}}.script("master02", "mkdir -p /var/lib/etcd; mount -t tmpfs -o size=64m tmpfs /var/lib/etcd", "umount /var/lib/etcd; rmdir /var/lib/etcd"),
		injection{name: "no room for the program", batch: "names", how: "a file system of 4 MB at /var/lib/kubeinit of node01", want: []expected{{
			id: "agent-failed", hosts: "node01", text: "No space left on device", fix: "df -h /var/lib",
		}}}.script("node01", "mkdir -p /var/lib/kubeinit; mount -t tmpfs -o size=4m tmpfs /var/lib/kubeinit", "umount /var/lib/kubeinit; rmdir /var/lib/kubeinit"),
		injection{name: "no default route", batch: "more of hosts", how: "master03 has a route to the sites alone", want: []expected{{
			id: "route-default-missing", hosts: "master03", text: "master03 has no default route", fix: "ip -4 route add default via ROUTER",
		}}}.script("master03", "ip route add 192.168.0.0/16 via 192.168.10.1; ip route del default", "ip route add default via 192.168.10.1; ip route del 192.168.0.0/16"),
		injection{name: "no name server", batch: "copies", how: "/etc/resolv.conf of node01 is empty", want: []expected{{
			id: "resolv-empty", hosts: "node01", text: "has no name server in /etc/resolv.conf", fix: "echo nameserver ADDRESS",
		}}}.script("node01", "cp /etc/resolv.conf /root; echo > /etc/resolv.conf", "mv /root/resolv.conf /etc"),
		injection{name: "forwarding dropped", batch: "names", how: "a forward chain with the policy drop on node03", want: []expected{{
			id: "firewall-forward-drop", hosts: "node03", text: "chain c of table inet fault drops or rejects by default",
			fix: "nft insert rule inet fault c ip saddr 10.64.0.0/14 accept",
		}}}.nft("node03", "forward", "policy drop"),
		injection{name: "route into the pods' range", batch: "copies", how: "a route to 10.66.0.0/16 on node01", want: []expected{{
			id: "range-overlap", hosts: "node01", text: "podSupernet 10.64.0.0/14 overlaps the route to 10.66.0.0/16 that node01 has",
			fix: "on node01: ip route show 10.66.0.0/16",
		}}}.script("node01", "ip route add 10.66.0.0/16 via 192.168.20.1", "ip route del 10.66.0.0/16"),
	}
}

// inventoryFaults are inventories that do not fit the hosts, or themselves.
func inventoryFaults() []injection {
	nodes := "master01 master02 master03 node01 node02 node03"
	return []injection{
		{name: "cgroup v1 not allowed", batch: "versions", how: "inventory: allowCgroupV1: false", replace: []string{"allowCgroupV1: true", "allowCgroupV1: false"}, want: []expected{{
			id: "cgroup-v1", hosts: nodes, text: "has cgroup v1, which Kubernetes has deprecated", fix: "systemd.unified_cgroup_hierarchy=1",
		}}},
		{name: "containerd too old", batch: "versions", how: `inventory: version: "1.36", and containerd is 1.6`, replace: []string{`version: "1.34"`, `version: "1.36"`}, want: []expected{
			{id: "containerd-old", severity: preflight.SeverityWarning, hosts: nodes, text: "has containerd 1.6", fix: "install containerd 2"},
			// The machines have 1.34.
			{id: "package-version", hosts: nodes, text: "has kubelet 1.34", fix: "correct version:"},
			{id: "package-version", hosts: nodes, text: "has kubeadm 1.34", fix: "correct version:"},
		}},
		{name: "nodeIP that the host does not have", how: "inventory: another nodeIP for node02", replace: []string{"nodeIP: 192.168.20.102,", "nodeIP: 192.168.20.150, ssh: {address: 192.168.20.102},"}, want: []expected{{
			id: "address-missing", hosts: "node02", text: "node02 has no interface with its nodeIP 192.168.20.150", fix: "on node02: ip -brief address",
		}}},
		injection{name: "nodeIP that the site does not announce", how: "node02 is known by its address in a second LAN, which is not announced", replace: []string{
			"prefixes: [192.168.20.0/24]", "prefixes: [192.168.20.0/24, 192.168.21.0/24]", "nodeIP: 192.168.20.102,", "nodeIP: 192.168.21.102, ssh: {address: 192.168.20.102},",
		}, want: []expected{{
			id: "address-not-announced", hosts: "node02", text: "no gateway announces a route to 192.168.21.102 of node02", fix: "announce:",
		}}}.by(func(c *cluster) {
			c.on("node02", "ip address add 192.168.21.102/24 dev eth0")
			c.on("gw20", "ip address add 192.168.21.1/24 dev eth1")
			c.on("node01", "ip route add 192.168.21.0/24 dev eth0")
		}, func(c *cluster) {
			c.on("node02", "ip address del 192.168.21.102/24 dev eth0")
			c.on("gw20", "ip address del 192.168.21.1/24 dev eth1")
			c.on("node01", "ip route del 192.168.21.0/24")
		}),
		{name: "pods in the range of a LAN", how: "inventory: podSupernet: 192.168.0.0/16", replace: []string{"  version:", "  podSupernet: 192.168.0.0/16\n  version:"}, want: []expected{{
			id: "inventory", text: "192.168.10.0/24 overlaps 192.168.0.0/16, podSupernet", fix: "prefixes that share no address",
		}, {
			id: "inventory", text: "192.168.20.0/24 overlaps 192.168.0.0/16, podSupernet",
		}, {
			id: "inventory", text: "192.168.30.0/24 overlaps 192.168.0.0/16, podSupernet",
		}}},
		{name: "quorum in two sites", how: "inventory: node01 becomes a control plane", replace: []string{"nodeIP: 192.168.20.101, roles: [worker]", "nodeIP: 192.168.20.101, roles: [control-plane]"}, want: []expected{{
			id: "quorum-two-sites", text: "the control planes are in two sites, site10 and site20", fix: "a host in a third site",
		}}},
	}
}
