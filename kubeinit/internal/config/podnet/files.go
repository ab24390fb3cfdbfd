package podnet

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// No daemon maintains the pod network of a node. A systemd timer runs a shell script every 15 s. The script checks the
// routes and the nftables table, and loads them again from two files if they are missing or out of date.

const header = "# written by kubeinit; changes are overwritten\n"

// conflist returns the CNI configuration, which uses the reference plug-ins bridge, host-local and portmap. The
// plug-ins do not masquerade what pods send. pods has the node's range of each address family.
func conflist(pods []netip.Prefix, n Network) []byte {
	var ranges []any // a pod gets one address from each range
	for _, p := range pods {
		ranges = append(ranges, []any{map[string]any{"subnet": p.String()}})
	}
	plugins := []any{
		map[string]any{
			"type":             "bridge",
			"bridge":           Bridge,
			"isGateway":        true,
			"isDefaultGateway": true,
			"ipMasq":           false,
			"hairpinMode":      true,
			"mtu":              n.MTU,
			"ipam": map[string]any{
				"type":   "host-local",
				"ranges": ranges,
			},
		},
		map[string]any{
			"type":         "portmap",
			"capabilities": map[string]any{"portMappings": true},
			"snat":         true,
		},
	}
	if n.Tenants {
		plugins = append(plugins, map[string]any{"type": TenantPlugin})
	}
	return indentedJSON(map[string]any{"cniVersion": "1.0.0", "name": "planetmesh", "plugins": plugins})
}

// indentedJSON encodes v as indented JSON with sorted map keys. It ignores the error, because this package passes only
// values that can be encoded.
func indentedJSON(v any) []byte {
	b, _ := json.MarshalIndent(v, "", "  ")
	return append(b, '\n')
}

// renderTable returns the node's nftables table as a file that "nft -f" can load repeatedly. mark is a hash of the rules
// and the routes, and becomes the table's comment. The script looks for mark to see whether this version of the table
// and the routes is loaded.
//
// The table must have no named set. A new nft stores data with a named set that crashes an old nft when it lists the
// set. The images of kube-proxy up to 1.34.5 and 1.35.3 have such an old nft (1.0.6, of 2023), so Services would not work
// on the node. An old nft can read an anonymous set.
func renderTable(rules []string, filter string, routes []byte) (file []byte, mark string) {
	nat := "\tchain postrouting {\n\t\ttype nat hook postrouting priority srcnat; policy accept;\n" + strings.Join(rules, "") + "\t}\n"
	body := nat + filter + "}\n"
	sum := sha256.Sum256(append([]byte(body), routes...))
	mark = fmt.Sprintf("kubeinit %x", sum[:8])
	b := bytes.NewBufferString("#!/usr/sbin/nft -f\n" + header)
	// The file declares the table before it deletes the table, so that the deletion also succeeds in the first run.
	fmt.Fprintf(b, "table inet %s\ndelete table inet %s\ntable inet %s {\n\tcomment \"%s\"\n%s", Table, Table, Table, mark, body)
	return b.Bytes(), mark
}

// masqueradeRule returns the nftables rule that gives pods the node's address for traffic that leaves the mesh.
func (n Network) masqueradeRule(me Node) string {
	family := familyOf(me.Range.Addr())
	var inside []string
	for _, p := range n.noNATDestinations(me) {
		if p.Addr().Is4() == me.Range.Addr().Is4() {
			inside = append(inside, p.String())
		}
	}
	return fmt.Sprintf("\t\t%s saddr %s %s daddr != { %s } masquerade fully-random comment \"pods to the outside of the mesh\"\n",
		family, me.Range, family, strings.Join(inside, ", "))
}

// noNATDestinations returns the prefixes towards which the pods of node me keep their own addresses. These are the
// destinations that have a route back to the pods:
//   - all pods and Services;
//   - the LANs of the sites without Masquerade;
//   - the nodes that me reaches directly over its LAN, whose route back does not depend on the site's router.
//
// The result omits a prefix that lies within another prefix of the result.
func (n Network) noNATDestinations(me Node) []netip.Prefix {
	all := []netip.Prefix{n.Supernet, n.Services}
	for _, s := range n.Sites {
		if !s.Masquerade {
			all = append(all, s.LANs...)
		}
	}
	for _, h := range n.Nodes {
		if n.areDirectNeighbours(h, me) {
			all = append(all, netip.PrefixFrom(h.Address, h.Address.BitLen()))
		}
	}
	slices.SortFunc(all, byPrefix) // each prefix comes before the prefixes that it contains
	var out []netip.Prefix
	for _, p := range all {
		if len(out) == 0 || !contains(out[len(out)-1], p) {
			out = append(out, p)
		}
	}
	return out
}

// script returns the content of ScriptFile. Its command "up" installs the routes and the table, and is idempotent.
// "check" verifies them. "down" removes everything that the pod network left in the kernel and under /var/lib/cni.
// "up" leaves correct routes alone, because replacing a route would discard the path MTU that the kernel has learnt.
// If the table has vanished, "up" also restarts kube-proxy and restores the rules of hostPorts with program, which is
// the path of kubeinit. mark is the result of renderTable.
func script(mark, node, program string) []byte {
	r := strings.NewReplacer("MARK", mark, "NODE", node, "PROGRAM", program, "TABLE", Table, "BRIDGE", Bridge, "PROTOCOL", fmt.Sprint(RouteProtocol))
	return []byte(r.Replace(`#!/bin/sh
` + header + `# podnet up|check|down: routes to the pods of other nodes, SNAT for what leaves the mesh
set -u
PATH=/usr/sbin:/usr/bin:/sbin:/bin
LC_ALL=C
export PATH LC_ALL
dir=$(cd "$(dirname "$0")" && pwd) || exit 1
cni=${CNI_STATE:-/var/lib/cni}
# The timer and kubeinit may run this script at the same time, and each run would flush the routes of the other run.
exec 9<"$dir" && flock -w 15 9 # any user can hold the lock, so a timeout does not stop the repair

loaded() { nft list table inet TABLE 2>/dev/null | grep -qF 'comment "MARK"'; }
routes() { ip -4 route show table main proto PROTOCOL; ip -6 route show table main proto PROTOCOL; }
found() { routes | wc -l; }
wanted() { grep -c '^route add ' "$dir/podnet.routes"; }
complete() { [ "$(found)" -eq "$(wanted)" ]; }
flush() {
	ip -4 route flush table main proto PROTOCOL 2>/dev/null
	ip -6 route flush table main proto PROTOCOL 2>/dev/null
}

# A firewall reload with "flush ruleset" deletes the rules of kube-proxy and of hostPorts together with this script's table.
# kube-proxy rewrites its tables only once an hour or at its start.
repair() {
	[ -e "${TIMER_LINK:-/etc/systemd/system/timers.target.wants/` + Timer + `}" ] || return 0 # the installation has not finished
	for comm in $(grep -lsx kube-proxy /proc/[0-9]*/comm); do
		process=${comm%/comm}
		[ "$(readlink "$process/ns/net")" = "$(readlink /proc/$$/ns/net)" ] || continue
		grep -qsF -e --config=/var/lib/kube-proxy/config.conf "$process/cmdline" || continue
		echo "podnet: the ruleset was flushed; restarting kube-proxy" >&2
		# Repeated restarts of one container have a growing backoff, and a new pod has no backoff.
		timeout 15 kubectl --kubeconfig "${KUBELET_CONFIG:-/etc/kubernetes/kubelet.conf}" --cache-dir= -n kube-system delete pods --wait=false -o name \
			-l k8s-app=kube-proxy --field-selector spec.nodeName=NODE 2>/dev/null | grep -q . || kill "${process#/proc/}"
	done
	[ ! -x "PROGRAM" ] || "PROGRAM" agent hostports
}

case ${1:-up} in
up)
	loaded && complete && exit 0
	flushed=false
	nft list table inet TABLE >/dev/null 2>&1 || flushed=true
	loaded || flush
	ip -force -batch "$dir/podnet.routes" >/dev/null 2>&1
	if ! complete; then
		flush
		ip -force -batch "$dir/podnet.routes" || true
	fi
	loaded || nft -f "$dir/podnet.nft" || exit 1
	if $flushed; then repair; fi
	if ! complete; then
		echo "podnet: $(found) of $(wanted) routes are there" >&2
		exit 1
	fi
	;;
check)
	loaded || { echo "podnet: table TABLE is missing or an old one" >&2; exit 1; }
	complete || { echo "podnet: $(found) of $(wanted) routes are there" >&2; exit 1; }
	;;
down)
	nft delete table inet TABLE 2>/dev/null
	nft delete table inet cni_hostport 2>/dev/null
	flush
	# Pods may still be there; without their bridge nobody knows whose links these are.
	for l in $(ip -o link show master BRIDGE type veth 2>/dev/null | awk -F '[ :@]+' '{ print $2 }'); do
		ip link delete "$l" 2>/dev/null
	done
	ip link delete BRIDGE 2>/dev/null
	rm -rf "$cni/networks/planetmesh"
	rm -f "$cni"/results/planetmesh-* "$cni"/cache/results/planetmesh-*
	rmdir "$cni/networks" "$cni/results" "$cni/cache/results" "$cni/cache" "$cni" 2>/dev/null
	if [ "$(found)" -ne 0 ] || nft list table inet TABLE >/dev/null 2>&1 || ip link show BRIDGE >/dev/null 2>&1; then
		echo "podnet: something is left" >&2
		exit 1
	fi
	;;
*)
	echo "usage: podnet up|check|down" >&2
	exit 2
	;;
esac
`))
}

// service is the unit that runs the script before the kubelet starts, and again whenever the timer fires. The timer is
// needed because a restart of the host's network or firewall removes the routes or the table. Pods are then cut off
// while the node looks Ready. The unit starts four times a minute, so LogLevelMax keeps its starts out of the log.
const service = header + `[Unit]
Description=Routes to the pods of other nodes, SNAT for what leaves the mesh
Wants=network-online.target
After=network-online.target nftables.service
Before=kubelet.service

[Service]
Type=oneshot
ExecStart=` + ScriptFile + ` up
TimeoutStartSec=30s
SyslogLevel=warning
LogLevelMax=notice

[Install]
WantedBy=multi-user.target
`

const timer = header + `[Unit]
Description=Look after the routes to the pods of other nodes

[Timer]
OnActiveSec=15s
OnUnitInactiveSec=15s
AccuracySec=5s

[Install]
WantedBy=timers.target
`
