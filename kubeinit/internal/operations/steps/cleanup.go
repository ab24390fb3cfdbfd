package steps

import (
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
)

// kubeadm reset alone does not return a host to its earlier state: links, nftables tables, kernel parameters and
// directories stay. The rollback of kubeadm is therefore a generated shell script. Before kubeadm runs, observeScript
// records the state of the host. cleanScript turns that record into a script that removes only what was added since, and
// member.recordCleanup stores the script in the journal.

// madeDirs are the directories that kubeadm, the kubelet, containerd and the CNI plug-ins create. A directory precedes its
// parent, so that rmdir can remove both.
const madeDirs = "/etc/kubernetes /var/lib/kubelet /var/lib/etcd /var/lib/cni /etc/cni/net.d /etc/cni /opt/cni" +
	" /run/containerd/runc/k8s.io /run/containerd/runc /run/containerd/s /run/netns /run/nri /run/kubernetes /run/systemd/transient /run/systemd/system.control"

// observeScript prints the state that a rollback must keep or restore. Each line has a kind and a value:
//
//	nft, link, dir   an nftables table, a network link, or a directory or lock file that exists
//	sys              a kernel parameter that the kubelet or kube-proxy sets, with its current value
//	data             a file that the rollback would delete
//	active           the kubelet is running
//	online           network-online.target is active
const observeScript = `
nft list tables 2>/dev/null | sed 's/^/nft /'
ls /sys/class/net | sed 's/^/link /'
for d in ` + madeDirs + `; do [ -e $d ] && echo "dir $d"; done
for f in net/netfilter/nf_conntrack_max net/netfilter/nf_conntrack_tcp_timeout_established net/netfilter/nf_conntrack_tcp_timeout_close_wait net/ipv4/conf/all/route_localnet net/netfilter/nf_conntrack_tcp_be_liberal vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
	[ -r /proc/sys/$f ] && echo "sys $f=$(cat /proc/sys/$f)"
done
for f in /var/lib/etcd/* /var/lib/kubelet/pods/* /etc/kubernetes/manifests/* /etc/kubernetes/pki/*; do [ -e "$f" ] && [ "$f" != /var/lib/etcd/lost+found ] && echo "data $f"; done
[ -e /run/xtables.lock ] && echo "dir /run/xtables.lock"
systemctl is-active --quiet kubelet && echo "active kubelet"
systemctl is-active --quiet network-online.target && echo "online yes"
true
`

// stopOnlineTarget is the shell command that stops network-online.target, which the units of the kubelet and of HAProxy pull in.
var stopOnlineTarget = strings.Join(journal.StopCommand("network-online.target"), " ")

// cleanTable defines a shell function that removes the chains of kubelet, kube-proxy and CNI
// plug-ins from an iptables table, with the rules that jump to them. It succeeds if no rule is
// left and all policies are accept.
const cleanTable = `clean_table() {
	nft -a list $1 $2 $3 2>/dev/null | awk '$1 == "chain" { c = $2 } /(jump|goto) (KUBE|CNI)-/ { print c, $NF }' | while read -r c h; do nft delete rule $2 $3 $c handle $h; done
	for verb in flush delete; do
		for c in $(nft list $1 $2 $3 2>/dev/null | awk '$1 == "chain" && $2 ~ /^(KUBE|CNI)-/ { print $2 }'); do nft $verb chain $2 $3 $c; done
	done
	! nft list $1 $2 $3 2>/dev/null | grep -vqE '^table |^[[:space:]]+(chain .*\{|type .* policy accept;|\})$|^\}$|^$|^#'
}
`

// cleanNetwork returns the commands that remove the links and tables of the pod network, the kubelet and kube-proxy.
// The arguments list the links and the tables that existed before kubeadm ran. These stay, and such a table only loses the
// chains of Kubernetes. The links and tables of other programs stay too, even if they were created later.
func cleanNetwork(links, tables []string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "for l in $(cd /sys/class/net && ls cni0/brif pmpods0/brif 2>/dev/null | grep ^veth) cni0 pmpods0 kube-bridge kube-ipvs0 nodelocaldns flannel.1; do\n"+
		"\tcase ' %s ' in *\" $l \"*) ;; *) ip link delete \"$l\" 2>/dev/null;; esac\ndone\n", strings.Join(links, " "))
	b.WriteString(cleanTable + "nft list tables 2>/dev/null | while read -r t; do case \"$t\" in\n")
	for _, t := range tables {
		fmt.Fprintf(&b, "%s) clean_table $t ;;\n", host.Quote(t))
	}
	// The remaining cases match new tables. A table that only Kubernetes or a CNI plug-in uses is deleted. A table of
	// iptables is deleted only if nothing is left after its chains of Kubernetes are gone.
	b.WriteString(`*' kube-proxy'|*' kube-network-policies'|*' cni_hostport'|*' hostport') nft delete $t ;;
*' filter'|*' nat'|*' mangle'|*' raw'|*' security') clean_table $t && nft delete $t ;;
esac; done
`)
	return b.String()
}

// cleanScript returns the script that rolls back kubeadm's changes. seen is the output of observeScript from before those
// changes. The script is idempotent and tolerates a partial run of kubeadm. It must not run while volumes are mounted:
// see releaseVolumes and journal.CheckUnmounted.
func cleanScript(seen string, controlPlane bool) string {
	kept := map[string][]string{} // the values in seen, by kind
	for line := range strings.Lines(seen) {
		kind, value, ok := strings.Cut(strings.TrimSpace(line), " ")
		if ok {
			kept[kind] = append(kept[kind], value)
		}
	}
	var b strings.Builder
	b.WriteString(`if command -v kubeadm >/dev/null && { [ -e /etc/kubernetes/kubelet.conf ] || [ -e /etc/kubernetes/manifests ] || [ -e /var/lib/etcd/member ]; }; then
	` + strings.Join(resetCommand(controlPlane), " ") + ` --cleanup-tmp-dir >/dev/null 2>&1
fi
`)
	kubeletWasActive := len(kept["active"]) > 0
	if !kubeletWasActive {
		b.WriteString("systemctl stop kubelet 2>/dev/null; systemctl reset-failed kubelet 2>/dev/null\n")
	}
	targetWasActive := len(kept["online"]) > 0
	if !targetWasActive { // The kubelet's unit wants network-online.target, and so has started it.
		b.WriteString(stopOnlineTarget + " 2>/dev/null\n")
	}
	// These commands remove the network namespaces of pods.
	b.WriteString(`for m in $(awk '$2 ~ "^/run/netns/cni-|^/var/run/netns/cni-" {print $2}' /proc/mounts | sort -r); do umount "$m" 2>/dev/null || umount -l "$m"; done
for n in /run/netns/cni-*; do [ -e "$n" ] && ip netns delete "${n##*/}" 2>/dev/null; done
`)
	b.WriteString(cleanNetwork(kept["link"], kept["nft"]))
	// The kubelet's slices are transient units, which disappear when they stop. Two things would stay, and are removed here:
	// the properties that the kubelet sets after a boot, and its cgroups in the v1 hierarchies that systemd does not use.
	b.WriteString(`systemctl stop kubepods.slice 2>/dev/null
ls -d /run/systemd/system.control/kubepods*.d >/dev/null 2>&1 && rm -rf /run/systemd/system.control/kubepods*.d && systemctl daemon-reload
for g in /sys/fs/cgroup/kubepods.slice /sys/fs/cgroup/*/kubepods.slice; do [ ! -d "$g" ] || find "$g" -depth -type d -exec rmdir {} + 2>/dev/null; done
`)
	b.WriteString("rm -rf /etc/kubernetes/manifests /etc/kubernetes/pki /etc/kubernetes/tmp /etc/kubernetes/*.conf /var/lib/kubelet/* /var/lib/kubelet/.[!.]* /var/lib/cni/* /run/kubernetes /run/kubeinit/kubeadm-*.yaml\n")
	if controlPlane {
		b.WriteString("rm -rf " + etcdFiles + "\n")
	}
	if !slices.Contains(kept["dir"], "/run/xtables.lock") {
		b.WriteString("rm -f /run/xtables.lock\n")
	}
	for d := range strings.FieldsSeq(madeDirs) {
		if !slices.Contains(kept["dir"], d) {
			fmt.Fprintf(&b, "[ ! -e %s ] || rmdir %s 2>/dev/null\n", d, d)
		}
	}
	// Each kernel parameter gets its earlier value back.
	for _, s := range kept["sys"] {
		file, value, ok := strings.Cut(s, "=")
		if ok {
			fmt.Fprintf(&b, "[ \"$(cat /proc/sys/%s)\" = %s ] || echo %s > /proc/sys/%s\n", file, host.Quote(value), host.Quote(value), file)
		}
	}
	// The last command gives the exit status: the rollback has failed if the kubelet still has its kubeconfig.
	b.WriteString("[ ! -e /etc/kubernetes/kubelet.conf ]\n")
	return b.String()
}
