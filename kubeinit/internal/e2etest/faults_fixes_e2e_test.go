//go:build e2ekube

package e2etest

import (
	"strings"
)

// firmware imitates a Raspberry Pi, which disables the memory cgroup controller unless the kernel's command line
// enables it.
const firmware = `mkdir -p /boot/firmware
echo 'console=tty1 root=/dev/mmcblk0p2 rootwait' > /boot/firmware/cmdline.txt
cat > /usr/local/sbin/firmware <<'END'
#!/bin/sh
umount /proc/cgroups 2>/dev/null
grep -q cgroup_enable=memory /boot/firmware/cmdline.txt && exit 0
sed 's/^\(memory.*\)1$/\10/' /proc/cgroups > /run/cgroups
mount --bind /run/cgroups /proc/cgroups
END
printf '#!/bin/sh\nexec systemctl restart firmware\n' > /usr/local/sbin/reboot
printf '[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/usr/local/sbin/firmware\n[Install]\nWantedBy=multi-user.target\n' > /etc/systemd/system/firmware.service
chmod 755 /usr/local/sbin/firmware /usr/local/sbin/reboot
systemctl daemon-reload
systemctl enable --now firmware`

// uninstall removes a package, and leaves it in a repository on the machine, which has no internet.
func uninstall(name string) string {
	return "p=" + name + `
mkdir -p /srv/debs/$p/DEBIAN && cd /srv/debs
dpkg -s $p | grep -E '^(Package|Version|Architecture|Maintainer|Description):' > $p/DEBIAN/control
dpkg -L $p | while read -r f; do [ ! -f "$f" ] || echo "$f"; done | tar -c -T - | tar -x -C $p
dpkg-deb -Znone -b $p $p.deb
{ cat $p/DEBIAN/control; echo "Filename: ./$p.deb"; echo "Size: $(stat -c %s $p.deb)"; echo "SHA256: $(sha256sum $p.deb | cut -c -64)"; } > Packages
echo 'deb [trusted=yes] file:/srv/debs ./' > /etc/apt/sources.list
dpkg --purge $p && apt-get update`
}

// fixableFaults are the faults whose printed fix the test runs. The fix must survive a reboot.
func fixableFaults() []injection {
	return []injection{
		injection{name: "no controller of memory on a Raspberry Pi", batch: "fixes", how: "the firmware of node01 switches it off, unless /boot/firmware/cmdline.txt says otherwise", fixed: true, want: []expected{{
			id: "cgroup-controller-missing", hosts: "node01", text: "node01 has no cgroup controller memory", fix: "sed -i '1s/$/ cgroup_enable=memory/' /boot/firmware/cmdline.txt && reboot",
		}}}.script("node01", firmware, "systemctl disable --now firmware; rm -rf /boot/firmware /etc/systemd/system/firmware.service /usr/local/sbin/firmware /usr/local/sbin/reboot; systemctl daemon-reload"),
		injection{name: "old kernel", batch: "fixes", how: "`uname -r` on node02 says 5.10.0", fixed: true, edit: []string{"conntrackMin: 0}", "conntrackMin: 0, mode: iptables}"}, want: []expected{{
			id: "kernel-old", hosts: "node02", text: "node02 has Linux 5.10.0-28-amd64, and kube-proxy in nftables mode fails on older versions", fix: "set kubeProxy: {mode: iptables} in the inventory",
		}}}.script("node02", `printf '#!/bin/sh\n[ "$1" = -r ] && echo 5.10.0-28-amd64 || exec /usr/bin/uname "$@"\n' > /usr/local/bin/uname; chmod 755 /usr/local/bin/uname`, "rm -f /usr/local/bin/uname"),
		injection{name: "containerd stopped for good", batch: "fixes", how: "`systemctl mask --now containerd` on node02", fixed: true, want: []expected{{
			id: "containerd-down", hosts: "node02", text: "node02 cannot run containerd: its unit is masked", fix: "systemctl unmask containerd",
		}}}.script("node02", "systemctl mask --now containerd", ""),
		injection{name: "leftovers, taken away", batch: "fixes", how: "files of another cluster on node03", fixed: true, want: []expected{{
			id: "leftovers", hosts: "node03", text: "node03 has files of another cluster", fix: "kubeadm reset -f",
		}}}.script("node03", "mkdir -p /etc/kubernetes/pki /var/lib/etcd/member; touch /etc/kubernetes/kubelet.conf", ""),
		injection{name: "no nft", batch: "fixes", how: "nftables is not installed on master02", fixed: true, want: []expected{{
			id: "package-missing", hosts: "master02", text: "has no nft", fix: "apt-get install nftables",
		}}}.script("master02", uninstall("nftables"), ""),
		injection{name: "no CNI plug-ins", batch: "fixes", how: "master03 has neither /opt/cni nor Debian's package of the plug-ins", fixed: true, want: []expected{{
			id: "package-missing", hosts: "master03", text: "in /opt/cni/bin", fix: "apt-get install containernetworking-plugins",
		}}}.script("master03", uninstall("containernetworking-plugins")+"\nrm -r /opt/cni", ""),
		injection{name: "firewall that forwards nothing", batch: "fixes", how: "a forward chain with the policy drop in /etc/nftables.conf of node01, which nftables.service loads", fixed: true, want: []expected{{
			id: "firewall-forward-drop", hosts: "node01", text: "chain forward of table inet filter drops or rejects by default",
			fix: "'insert rule inet filter forward ip saddr 10.64.0.0/14 accept' " +
				"'insert rule inet filter forward ip daddr 10.64.0.0/14 accept' | tee -a /etc/nftables.conf | nft -f -",
		}}}.script("node01", `cp /etc/nftables.conf /root 2>/dev/null || true
printf '#!/usr/sbin/nft -f\nflush ruleset\ntable inet filter {\n\tchain forward {\n\t\ttype filter hook forward priority 0; policy drop;\n\t}\n}\n' > /etc/nftables.conf
systemctl enable nftables; systemctl restart nftables`, "systemctl disable --now nftables; nft delete table inet filter 2>/dev/null || true; mv /root/nftables.conf /etc 2>/dev/null || true"),
	}
}

// goodHosts are unusual but valid, so check must report nothing.
func goodHosts() []injection {
	return []injection{
		injection{name: "no conntrack", batch: "good", how: "conntrack and ethtool are taken away from node01; neither kubeadm nor kube-proxy wants them"}.
			script("node01", "for p in conntrack ethtool; do f=$(command -v $p) && mv $f /root/$p.away; done; true", "for p in conntrack ethtool; do [ ! -e /root/$p.away ] || mv /root/$p.away /usr/sbin/$p; done"),
		injection{name: "coreutils that do not know cgroup v2", batch: "good", how: "`stat -f` on node02 says UNKNOWN, as rust-coreutils 0.0.30 do"}.
			script("node02", `printf '#!/bin/sh\ncase " $* " in *" -f"*) echo UNKNOWN ;; *) exec /usr/bin/stat "$@" ;; esac\n' > /usr/local/bin/stat; chmod 755 /usr/local/bin/stat`, "rm /usr/local/bin/stat"),
		injection{name: "a cut line in known_hosts", batch: "good", how: "half a key of a machine that is not in the inventory"}.knownHosts(func(lines []string) []string {
			return append([]string{"elsewhere.example.org ssh-ed25519 AAAAC3NzaC1lZDI1"}, lines...)
		}),
	}
}

// fixResult describes the result of a fix for the table.
func fixResult(restarted bool, edit []string) string {
	text := "gone"
	if restarted {
		text = "gone, also after a restart"
	}
	if len(edit) > 1 {
		text += " (in the inventory: `" + strings.Trim(edit[1], " ") + "`)"
	}
	return text
}
